import { execFileSync } from 'node:child_process'
import { expect, type Locator, type Page, test } from '@playwright/test'
import { checkAppearance } from './look.ts'
import { ada, go, more, row, type, visitor } from './people.ts'

test.use({ storageState: ada })

const boot = { timeout: 300_000 }
const tab = (page: Page, name: string) => page.locator('.tabs').getByRole('link', { name, exact: true }).click()
const press = (within: Page | Locator, name: string) => within.getByRole('button', { name, exact: true }).last().click()
const file = (name: string, text: string) => ({ name, mimeType: 'text/plain', buffer: Buffer.from(text) })

/** Runs a command in the terminal once the VM has booted, and waits for it to succeed. */
async function run(page: Page, command: string) {
  await tab(page, 'Terminal')
  await expect(page.locator('.xterm-rows')).toContainText('#', boot)
  const mark = Date.now()
  await type(page, `${command} && echo ok-$((${mark}))`)
  await expect(page.locator('.xterm-rows')).toContainText(`ok-${mark}`)
}

/** Clicks a download button, and returns a function that reads files from the zip archive. */
async function download(page: Page, button: string) {
  const started = page.waitForEvent('download', boot)
  await press(page, button)
  const path = await (await started).path()
  return (name: string) => execFileSync('unzip', ['-p', path, name], { encoding: 'utf8' })
}

async function prepareImage(page: Page) {
  const dialog = page.getByRole('dialog')
  await page.goto('vms')
  await checkAppearance(page, 'class-empty')
  await page.getByRole('link', { name: 'Create virtual machine' }).click()
  for (const [label, value] of Object.entries({ Name: 'gold', vCPUs: '1', Memory: '256MiB' })) await dialog.getByLabel(label).fill(value)
  await dialog.getByLabel('Advanced options').check()
  await checkAppearance(page, 'class-vm-new')
  await press(dialog, 'Create virtual machine')
  await expect(dialog).toContainText('It is shown only once')
  await press(dialog, 'Close')
  await run(page, 'mkdir work && echo prepared > work/course.txt')
  await tab(page, 'Snapshots')
  await press(page, 'Take snapshot')
  await dialog.getByLabel('Name').fill('prepared')
  await press(dialog, 'Take snapshot')
  await expect(row(page, 'prepared')).toBeVisible()
  await run(page, 'rm work/course.txt')
  for (const [name, text] of Object.entries({ Files: 'work', Metrics: 'MiB', Timeline: 'VM gold created', Summary: 'BIOS' })) {
    await tab(page, name)
    await expect(page.locator('#page')).toContainText(text)
    await checkAppearance(page, `class-vm-${name.toLowerCase()}`)
  }
  const samples = async () => (await (await page.request.get('/v1/vms/gold/metrics')).json()).length
  await expect.poll(samples, boot).toBeGreaterThan(1) // the node has a history
  await press(page, 'Stop')
  await tab(page, 'Snapshots')
  await press(page, 'Roll back') // restores course.txt, if the live snapshot has flushed it
  await press(dialog, 'Roll back')
  await more(page, 'Save as image')
  await dialog.getByLabel('Name').fill('course')
  await press(dialog, 'Save as image')
  await expect(row(page, 'course')).toContainText('Ready')
}

async function invite(page: Page): Promise<string[]> {
  const dialog = page.getByRole('dialog')
  await go(page, 'workshops?new=one')
  await dialog.getByLabel('Image or template').selectOption('image course')
  const fields = { Title: 'Linux <101>', vCPUs: '1', Memory: '256MiB', Instructions: '# Task\n\n```\ncat work/task.txt\n```\n\n![Plan](<a+b plan.png>)' }
  for (const [label, value] of Object.entries(fields)) await dialog.getByLabel(label).fill(value)
  await dialog.getByLabel('Import CSV').setInputFiles('../../internal/server/workshop/roster/testdata/class.xlsx')
  await expect(dialog).toContainText('Columns ignored: "Nr."')
  await expect(dialog).toContainText('capacity for 2 of 2 seats')
  await checkAppearance(page, 'class-workshop-new')
  await press(dialog, 'Create')
  await expect(page.locator('.links li')).toContainText(['Alma Berg', 'Łukasz Berg'])
  const links = await page.locator('.links li code').allTextContents()
  await press(dialog, 'Close')
  return links.map(link => `workshop#${link.split('#')[1]}`)
}

test('a class on VMs: prepare, save as an image, invite from a spreadsheet, work and collect', async ({ page, browser, request }) => {
  const dialog = page.getByRole('dialog')
  await prepareImage(page)
  const [almaLink = '', lukaszLink = ''] = await invite(page)
  await press(page, 'Hand out')
  await dialog.locator('input[type=file]').setInputFiles({ name: 'a+b plan.png', mimeType: 'image/png', buffer: await page.screenshot() })
  await press(dialog, 'Hand out')
  await expect(dialog).toBeHidden()
  const [alma, lukasz] = [await visitor(browser), await visitor(browser)]
  await Promise.all([alma.goto(almaLink), lukasz.goto(lukaszLink)])
  for (const one of [alma, lukasz]) await expect(one.getByRole('button', { name: 'Type password' })).toBeVisible(boot)
  await expect(alma.getByRole('heading', { name: 'Linux <101>' })).toBeVisible()
  await expect(alma.getByRole('button', { name: 'Copy code' })).toBeVisible()
  await expect(alma.getByAltText('Plan')).not.toHaveJSProperty('naturalWidth', 0)
  await checkAppearance(alma, 'class-participant')

  await press(page, 'Hand out')
  await dialog.locator('input[type=file]').setInputFiles(file('task.txt', 'task\n'))
  await dialog.getByLabel('Path').fill('work/')
  await checkAppearance(page, 'class-hand-out')
  await press(dialog, 'Hand out')
  await expect(page.getByText('Delivered to 2 of 2')).toBeVisible(boot)
  await more(page, 'Withdraw a file')
  await dialog.getByLabel('Path').fill('work/task.txt')
  await checkAppearance(page, 'class-withdraw')
  await press(dialog, 'Withdraw a file')
  await expect(page.getByText('File withdrawn')).toBeVisible()

  await tab(lukasz, 'Files')
  await expect(row(lukasz, 'work')).toBeVisible()
  await lukasz.locator('input[type=file]').first().setInputFiles(file('answer.txt', 'uploaded'))
  await expect(row(lukasz, 'answer.txt')).toBeVisible()
  await run(lukasz, 'touch /tmp/before')
  await more(lukasz, 'Restart')
  await press(lukasz.getByRole('dialog'), 'Restart')
  await expect(lukasz.getByText('Restarting your environment')).toBeVisible()

  await run(alma, 'cat work/course.txt work/task.txt > work/index.html && httpd -p 8000 -h work')
  await tab(alma, 'Ports')
  const opened = alma.context().waitForEvent('page')
  await alma.getByRole('link', { name: '8000' }).click()
  await expect((await opened).locator('body')).toContainText('prepared task')
  await checkAppearance(alma, 'class-ports')
  await run(lukasz, '[ ! -e /tmp/before ] && mv answer.txt work')

  const api = new URL('/v1/workshops/linux-101', process.env.CONSOLE_URL)
  const end = () => request.patch(api.href, { headers: { Origin: api.origin }, data: { deadline: new Date(Date.now() + 2000) } })
  await expect.poll(async () => (await end()).status()).toBe(200)
  await page.getByRole('link', { name: 'List' }).click()
  await expect(row(page, 'Stopped')).toHaveCount(2, boot)
  await checkAppearance(page, 'class-ended')
  await alma.context().clearCookies() // as in another browser
  await alma.goto(almaLink)
  await expect(alma.getByText('The workshop has ended')).toBeVisible()
  await checkAppearance(alma, 'class-participant-ended')
  await press(page, 'Collect')
  await dialog.getByLabel('Path').fill('work')
  const [all, own] = await Promise.all([download(page, 'Collect'), download(alma, 'Download my files')])
  expect(all('1 Alma Berg/index.html')).toBe('prepared\ntask\n')
  expect(all('2 *Berg/answer.txt')).toBe('uploaded')
  expect(own('*/work/task.txt')).toBe('task\n')
  await page.reload()
  await expect(row(page, 'Stopped')).toHaveCount(2, boot)

  await go(page, 'audit')
  await expect(row(page, 'Collected files from workshop linux-101')).toBeVisible()
  await expect(page.getByRole('link', { name: 'Guide to this page' })).toHaveAttribute('href', /audit\.md$/)
  await checkAppearance(page, 'class-audit')
  await page.keyboard.press('Control+k')
  for (const [text, kind] of Object.entries({ course: 'Disk image', '<101>': 'Workshop' })) {
    await page.getByRole('combobox', { name: 'Search' }).fill(text)
    await expect(page.getByRole('option', { name: kind })).toContainText(text)
  }
})
