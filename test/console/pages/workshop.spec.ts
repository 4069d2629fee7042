import { expect, test } from '@playwright/test'
import { localMinute } from '../../../web/src/parts/format.ts'
import { checkAppearance } from './look.ts'
import { ada, collectErrors, more, row, type, visitor } from './people.ts'

test.use({ storageState: ada })

/** Converts an invite link from the server to a URL relative to the test's base URL. */
const here = (link: string) => `workshop#${link.split('#')[1]}`

const task = `# First steps

Make a file with **your name** in it:

\`\`\`sh
whoami > name.txt
\`\`\`

1. Look at it.
2. Tell us.

| Key | Does |
|---|---|
| Tab | ends a word |

<img src=x onerror="document.title='broken in'"> [a link](javascript:document.title='broken')
`

test('a workshop with a roster: participants get sandboxes that the instructor can view and type in', async ({ page, browser }) => {
  const name = 'python'
  await page.goto('workshops')
  await page.getByRole('button', { name: 'Create workshop' }).click()
  const dialog = page.getByRole('dialog')
  await dialog.getByLabel('Name', { exact: true }).fill(name)
  await dialog.getByLabel('Import CSV').setInputFiles({
    name: 'klasse.csv',
    mimeType: 'text/csv',
    buffer: Buffer.from('Kurs 7b\r\n\r\nNachname;Vorname;E-Mail\r\nGroß;Jürgen;j@example.org\r\nLovelace;Ada;\r\n', 'latin1'),
  })
  await expect(dialog.getByLabel('Participants')).toHaveValue('Jürgen Groß <j@example.org>\nAda Lovelace')
  await expect(dialog).toContainText('windows-1252 was assumed')
  await dialog.getByLabel('Instructions').fill(task)
  await dialog.getByText('Preview').click()
  await expect(dialog.getByRole('heading', { name: 'First steps' })).toBeVisible()
  await checkAppearance(page, 'workshop-new')
  await dialog.getByRole('button', { name: 'Create', exact: true }).click()
  const links = page.locator('.links li')
  await expect(links).toHaveCount(2)
  await expect(links.first()).toContainText('Jürgen Groß')
  const rows = (await links.locator('code').allTextContents()).map(link => [link])
  await checkAppearance(page, 'workshop-links')
  const saved = page.waitForEvent('download')
  await page.getByRole('button', { name: 'Download CSV' }).click()
  expect((await saved).suggestedFilename()).toBe(`${name}.csv`)
  await page.getByRole('dialog').getByRole('button', { name: 'Close' }).last().click()
  await expect(page.getByRole('heading', { name })).toBeVisible()

  const [his, hers] = [await visitor(browser), await visitor(browser)]
  const errors = collectErrors(his)
  await his.goto(here(rows[0]?.at(-1) ?? ''))
  await type(his, 'echo "it is $((40+2))"')
  await expect(his.locator('.xterm-rows')).toContainText('it is 42')
  expect(his.url()).not.toContain('wsp_')
  await expect(his.getByRole('article')).toContainText('Make a file with your name in it')
  await expect(his.getByRole('article').getByRole('cell', { name: 'ends a word' })).toBeVisible()
  await expect(his.getByRole('article').locator('img')).toHaveCount(0)
  await his.getByText('a link').click()
  await expect(his).toHaveTitle(/python/)
  await expect(his.getByText('Lovelace')).toHaveCount(0)
  await checkAppearance(his, 'workshop-place')
  await hers.goto(here(rows[1]?.at(-1) ?? ''))
  await type(hers, 'cat')

  await expect(page.locator('.picture.text').first()).toContainText('it is 42')
  await checkAppearance(page, 'workshop-host')
  await page.getByRole('link', { name: /Jürgen Groß/ }).click()
  await type(page, 'echo "help $((1+1))"')
  await expect(his.locator('.xterm-rows')).toContainText('help 2')
  await checkAppearance(page, 'workshop-look')
  await more(page, 'View sandbox or VM')
  await expect(page.getByText('at the workshop’s deadline')).toBeVisible()
  await page.goBack()
  await his.reload()
  await expect(his.locator('.xterm-rows')).toContainText('it is 42') // the earlier output is replayed

  await his.getByRole('link', { name: 'Files' }).click()
  await expect(his.getByRole('button', { name: 'Upload' })).toBeVisible()
  await his.getByRole('button', { name: 'More' }).click()
  await his.getByRole('menuitem', { name: 'Reset environment' }).click()
  await his.getByRole('dialog').getByRole('button', { name: 'Reset environment' }).click()
  await expect(his.getByText('Your new environment is ready')).toBeVisible()
  await his.getByRole('link', { name: 'Terminal' }).click()
  await type(his, 'echo "new $((2+1))"')
  await expect(his.locator('.xterm-rows')).toContainText('new 3')
  await expect(his.locator('.xterm-rows')).not.toContainText('it is 42')
  expect(errors).toEqual([])

  await page.getByRole('link', { name }).click()
  await page.getByRole('button', { name: 'Collect' }).click()
  await dialog.getByLabel('Path').fill('mistyped')
  await dialog.getByRole('button', { name: 'Collect' }).click()
  await expect(dialog.getByRole('alert')).toContainText('nothing was collected: 1 Jürgen Groß')
  await dialog.getByLabel('Path').fill('/etc/passwd')
  const [archive] = await Promise.all([page.waitForEvent('download'), dialog.getByRole('button', { name: 'Collect' }).click()])
  expect(archive.suggestedFilename()).toBe(`${name}.zip`)
  await more(page, 'Change deadline')
  await dialog.getByLabel('End time').fill(localMinute(new Date(Date.now() + 3.5 * 86400_000)))
  await dialog.getByRole('button', { name: 'Save' }).click()
  await expect(page.getByText(/in 3d/)).toBeVisible()
  await more(page, 'Extend by 1 hour')
  await expect(page.getByText(`Workshop ${name} extended`)).toBeVisible()
  await page.getByRole('button', { name: 'More' }).click()
  await page.getByRole('menuitem', { name: 'Delete workshop' }).click()
  await page.getByRole('dialog').getByRole('button', { name: 'Delete workshop' }).click()
  await expect(page.getByRole('heading', { name: 'Workshops', level: 1 })).toBeVisible()
  await expect(his.getByText(`The workshop ${name} has ended`)).toBeVisible()
  for (const one of [his, hers]) await one.context().close()
})

test('a workshop with a shared link, a shared laptop and a near deadline', async ({ page, browser, request }) => {
  const api = new URL('/v1/workshops', process.env.CONSOLE_URL).href
  const headers = { Origin: new URL(api).origin }
  const name = 'algebra'
  const created = await request.post(api, { headers, data: { name, places: 3, deadline: new Date(Date.now() + 10 * 60_000) } })
  const { id, link } = await created.json()
  const laptop = await visitor(browser, { width: 390, height: 780 })
  await laptop.goto(here(link))
  await expect(laptop.getByRole('heading', { name })).toBeVisible()
  await expect(laptop.getByText(/^Open until/)).toBeVisible()
  await expect(laptop.locator('main > svg')).toBeVisible() // the logo
  await checkAppearance(laptop, 'workshop-join')
  await laptop.getByLabel('Your name').fill('Grace')
  await laptop.getByRole('button', { name: 'Join', exact: true }).click()
  await type(laptop, 'echo "grace $((40+2))"')
  await expect(laptop.locator('.xterm-rows')).toContainText('grace 42')
  await expect(laptop.getByText(/The workshop ends in/)).toBeVisible()
  await laptop.goto('login')
  await laptop.goto(here(link))
  await expect(laptop.getByText('You have already joined as Grace')).toBeVisible()
  await laptop.getByRole('button', { name: 'Continue' }).click()
  await expect(laptop.locator('.xterm-rows')).toContainText('grace 42')
  await laptop.goto('login')
  await laptop.goto(here(link))
  await laptop.getByRole('button', { name: 'Join as someone else' }).click()
  await laptop.getByLabel('Your name').fill('Alan')
  await laptop.getByRole('button', { name: 'Join', exact: true }).click()
  await expect(laptop.getByText('Connected')).toBeVisible()
  await expect(laptop.getByText('Grace')).toHaveCount(0)

  await page.goto('workshops')
  await expect(row(page, name)).toBeVisible()
  await checkAppearance(page, 'workshops')
  await row(page, name).getByRole('link').click()
  await page.getByRole('link', { name: 'List' }).click()
  await expect(page.getByText('2 of 3 joined')).toBeVisible()
  await expect(page.getByText(/The workshop ends in/)).toBeVisible()
  await checkAppearance(page, 'workshop-host-soon')
  await page.getByRole('status').getByRole('button', { name: 'Extend by 1 hour' }).click()
  await expect(page.getByText(/The workshop ends in/)).toHaveCount(0)
  const end = () => request.patch(`${api}/${id}`, { headers, data: { deadline: new Date(Date.now() + 500) } })
  await expect.poll(async () => (await end()).status()).toBe(200)
  await expect(async () => {
    await page.goto('about:blank')
    await page.goto(here(link))
    await expect(page.getByRole('heading')).toHaveText(`The workshop ${name} has ended`, { timeout: 3000 })
  }).toPass()
  const over = await request.delete(`${api}/${id}`, { headers })
  expect(over.status()).toBe(204)
  await laptop.context().close()
})
