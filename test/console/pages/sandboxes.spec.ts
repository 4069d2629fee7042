import { readFileSync } from 'node:fs'
import { expect, test } from '@playwright/test'
import { checkAppearance } from './look.ts'
import { ada, go, more, clickRowAction, row } from './people.ts'

test.use({ storageState: ada })

test('creates, pauses, resumes, snapshots, forks and kills a sandbox, showing the CLI equivalents', async ({ page }) => {
  await page.goto('sandboxes')
  await page.getByRole('button', { name: 'Create sandbox' }).click()
  const dialog = page.getByRole('dialog')
  await dialog.getByLabel('Metadata').fill('job=nightly')
  await expect(dialog.getByText('-m job=nightly')).toBeVisible()
  await dialog.getByRole('button', { name: 'Create sandbox' }).click()
  await expect(page).toHaveURL(/sandboxes\/i/)
  const id = new URL(page.url()).pathname.split('/').pop() ?? ''
  await expect(page.getByRole('heading', { name: id })).toBeVisible()
  await page.getByRole('button', { name: 'Pause', exact: true }).click()
  await expect(page.getByText(`cloister sandbox pause ${id}`)).toBeVisible()
  await page.getByRole('button', { name: 'Resume' }).click()
  await expect(page.getByRole('button', { name: 'Pause', exact: true })).toBeVisible()
  await more(page, 'Resize')
  await dialog.getByLabel('Memory').fill('640 MiB')
  await dialog.getByRole('button', { name: 'Resize' }).click()
  await expect(page.getByText(`Resized ${id}`)).toBeVisible({ timeout: 60_000 })
  await expect(dialog).toHaveCount(0)
  await page.getByRole('link', { name: 'Snapshots' }).click()
  await more(page, 'Snapshot')
  await dialog.getByLabel('Name').fill(`Before ${id}`)
  await dialog.getByRole('button', { name: 'Snapshot' }).click()
  await expect(row(page, `before-${id}`)).toBeVisible()
  await more(page, 'Fork')
  await dialog.getByRole('button', { name: 'Fork' }).click()
  await expect(page.getByText('1 fork created')).toBeVisible()
  await row(page, id).getByRole('link').click()
  await more(page, 'Kill')
  await page.getByRole('dialog').getByRole('button', { name: 'Kill' }).click()
  await expect(page.getByRole('heading', { name: 'Sandboxes', level: 1 })).toBeVisible()
  await expect(row(page, id)).toHaveCount(0)
  await go(page, 'workshops?new=one')
  await expect(dialog.getByLabel('Image or template')).toContainText(new RegExp(`snapshot \\S*before-${id}`))
})

test('sends an image name instead of the template', async ({ page }) => {
  await page.goto('sandboxes')
  await page.getByRole('button', { name: 'Create sandbox' }).click()
  const dialog = page.getByRole('dialog')
  await dialog.getByText('More', { exact: true }).click()
  await dialog.getByLabel('Start from an image name').fill('Not:An:Image')
  await expect(dialog.getByText(/--image '?Not:An:Image/)).toBeVisible()
  await dialog.getByRole('button', { name: 'Create sandbox' }).click()
  await expect(dialog.getByText(/lowercase repository/)).toBeVisible()
})

test('pauses and kills sandboxes in bulk', async ({ page, context }) => {
  const at = process.env.CONSOLE_URL?.replace('/console/', '/v1/sandboxes') ?? ''
  const headers = { Origin: new URL(at).origin, 'Sec-Fetch-Site': 'same-origin' }
  for (let i = 0; i < 3; i++)
    await context.request.post(at, { data: { metadata: { job: 'together' }, timeout_seconds: 600 }, headers })
  await page.goto('sandboxes?search=job%3Dtogether')
  await expect(row(page, 'together')).toHaveCount(3)
  await page.getByRole('checkbox', { name: 'Select all rows' }).check({ force: true })
  const bar = page.getByRole('toolbar', { name: '3 selected' })
  await bar.getByRole('button', { name: 'Pause' }).click()
  await expect(page.getByText('3 sandboxes paused')).toBeVisible()
  await expect(page.getByText(/cloister sandbox pause (i\w+ ?){3}/)).toBeVisible()
  await expect(row(page, 'Paused')).toHaveCount(3)
  await page.getByRole('checkbox', { name: 'Select all rows' }).check({ force: true })
  await bar.getByRole('button', { name: 'Kill' }).click()
  await page.getByRole('dialog').getByRole('button', { name: 'Kill' }).click()
  await expect(row(page, 'together')).toHaveCount(0)
})

test('stores filters in the URL and escapes user input', async ({ page }) => {
  await page.goto('sandboxes')
  await expect(row(page, 'job=<b>report</b>')).toBeVisible()
  await expect(row(page, 'job=db').getByRole('link')).toHaveText('db') // its name, not its ID
  await page.keyboard.press('/')
  await page.keyboard.type('report')
  await expect(page).toHaveURL(/search=report/)
  await expect(row(page, 'user=bob')).toHaveCount(0)
  await page.reload()
  await expect(row(page, 'report')).toBeVisible()
  await page.getByLabel('ID, template, metadata').fill('no such thing')
  await page.getByRole('link', { name: 'Clear filter' }).click()
  await page.getByRole('link', { name: /^Paused/ }).click()
  await expect(row(page, 'user=bob')).toBeVisible()
  await expect(row(page, 'report')).toHaveCount(0)
})

test('moves between rows and opens one with the keyboard', async ({ page }) => {
  await page.goto('sandboxes')
  await expect(row(page, 'report')).toBeVisible()
  await page.keyboard.press('j')
  await page.keyboard.press('j')
  await page.keyboard.press('k')
  const chosen = page.locator('[data-row]:focus') // new rows may have appeared above it
  await expect(chosen).toBeVisible()
  const id = (await chosen.textContent()) ?? ''
  await page.keyboard.press('Enter')
  await expect(page.getByRole('heading', { name: id })).toBeVisible()
})

test('a sandbox created while the list is loading appears', async ({ page, context }) => {
  const at = process.env.CONSOLE_URL?.replace('/console/', '/v1/sandboxes') ?? ''
  const headers = { Origin: new URL(at).origin, 'Sec-Fetch-Site': 'same-origin' }
  let id: Promise<string> | undefined
  await page.route(
    url => url.pathname === '/v1/sandboxes',
    async route => {
      const late = id === undefined
      const response = await route.fetch({ headers: { ...route.request().headers(), ...headers } })
      if (late) {
        id ??= context.request
          .post(at, { data: { metadata: { job: 'late' }, timeout_seconds: 600 }, headers })
          .then(async created => (await created.json()).id)
        await id
        await page.waitForTimeout(2000) // the event arrives before the list response, which lacks the sandbox
      }
      await route.fulfill({ response })
    },
  )
  await page.goto('sandboxes?search=job%3Dlate')
  await expect(row(page, 'job=late')).toBeVisible({ timeout: 20_000 })
  await page.unrouteAll({ behavior: 'ignoreErrors' })
  await context.request.delete(`${at}/${await id}`, { headers })
})

test('every tab shows live updates', async ({ context }) => {
  const [one, other] = [await context.newPage(), await context.newPage()]
  for (const page of [one, other]) await page.goto('sandboxes')
  const at = process.env.CONSOLE_URL?.replace('/console/', '/v1/sandboxes') ?? ''
  const origin = { Origin: new URL(at).origin, 'Sec-Fetch-Site': 'same-origin' }
  const created = await (await context.request.post(at, { data: { metadata: { job: 'elsewhere' }, timeout_seconds: 600 }, headers: origin })).json()
  for (const page of [one, other]) await expect(row(page, 'job=elsewhere')).toBeVisible()
  await context.request.delete(`${at}/${created.id}`, { headers: origin })
  for (const page of [one, other]) await expect(row(page, 'job=elsewhere')).toHaveCount(0)
})

test('uses the terminal, ports and files of a sandbox', async ({ page }) => {
  await page.goto('sandboxes')
  await row(page, 'job=train').getByRole('link').click()
  await page.getByRole('link', { name: 'Terminal' }).click()
  await expect(page.getByText('Connected')).toBeVisible()
  await page.keyboard.type('mkdir -p /tmp/notes; echo $((6*7)) > /tmp/notes/answer.txt; cat /tmp/notes/answer.txt\n')
  await expect(page.locator('.xterm-rows > div', { hasText: /^42\s*$/ })).toBeVisible()
  await page.keyboard.type('/usr/local/bin/cloister-guest -addr :8123 2>/dev/null &\n') // the only server binary in this template
  await checkAppearance(page, 'sandboxes-terminal')

  const title = await page.title()
  await page.getByRole('button', { name: 'Screen reader mode' }).click()
  await page.locator('.xterm').click()
  await page.keyboard.type("printf '\\e]0;<img src=x>\\a'; echo begun; cat; echo ended\n")
  const read = page.locator('.xterm').getByRole('listitem')
  await expect(read.filter({ hasText: /^begun/ })).toHaveCount(1)
  await expect(page).toHaveTitle(title)
  await page.keyboard.press('Shift+Escape')
  await expect(page.getByRole('button', { name: 'Send keys' })).toBeFocused()
  await page.keyboard.press('Enter')
  await page.getByRole('menuitem', { name: 'Ctrl+D' }).click()
  await expect(read.filter({ hasText: /^ended/ })).toHaveCount(1)
  await page.getByRole('link', { name: 'Summary' }).click()
  const served = await page.getByRole('link', { name: '8123', exact: true }).getAttribute('href')
  await expect(await page.request.get(`${served}health`)).toBeOK()
  await page.getByRole('link', { name: 'Logs' }).click()
  await expect(page.getByRole('log')).toContainText(/process started: \S*sh/)

  await go(page, `sandboxes/${new URL(page.url()).pathname.split('/').pop()}?tab=files&path=/tmp/notes`)
  await clickRowAction(page, 'answer.txt', 'Edit answer.txt')
  const text = page.getByRole('dialog').getByLabel('Content')
  await expect(text).toHaveValue('42\n')
  await text.fill('43\n')
  await page.getByRole('button', { name: 'Save' }).click()
  await expect(page.getByText('answer.txt saved')).toBeVisible()
  const saved = page.waitForEvent('download')
  await row(page, 'answer.txt').hover()
  await page.getByRole('link', { name: 'Download answer.txt' }).click()
  expect(readFileSync(await (await saved).path(), 'utf8')).toBe('43\n')
  await page.locator('input[type=file]').setInputFiles({ name: 'böse <x>.txt', mimeType: 'text/plain', buffer: Buffer.from('ä') })
  await expect(row(page, 'böse <x>.txt')).toBeVisible()
  await clickRowAction(page, 'böse', /^Delete/)
  await page.getByRole('dialog').getByRole('button', { name: 'Delete' }).click()
  await expect(row(page, 'böse')).toHaveCount(0)
})
