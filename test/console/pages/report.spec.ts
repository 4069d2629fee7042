import { readFileSync } from 'node:fs'
import { expect, type Page, test } from '@playwright/test'
import { checkAppearance } from './look.ts'
import { ada, go, row, type } from './people.ts'

test.use({ storageState: ada })

const at = process.env.CONSOLE_URL?.replace('/console/', '/v1/sandboxes') ?? ''
const headers = { Origin: new URL(at).origin, 'Sec-Fetch-Site': 'same-origin' }

async function create(page: Page, metadata: Record<string, string>): Promise<string> {
  const data = { metadata, timeout_seconds: 600, resources: { memory_bytes: 128 * 2 ** 20 } }
  const response = await page.request.post(at, { data, headers })
  await expect(response).toBeOK()
  return (await response.json()).id
}

const kill = async (page: Page, id: string) => expect(await page.request.delete(`${at}/${id}`, { headers })).toBeOK()

async function exported(page: Page, format: string) {
  const saved = page.waitForEvent('download')
  await page.getByRole('button', { name: `Export ${format}` }).click()
  return readFileSync(await (await saved).path(), 'utf8')
}

const fact = (page: Page, name: string) => page.locator('.fact').filter({ has: page.getByText(name, { exact: true }) })

test('report: names the disturbed sandbox of a job, shows its record and exports the job', async ({ page }) => {
  const trial = '<img src=x> "a, b"'
  const clean = await create(page, { job: 'graded', trial: 'clean' })
  await kill(page, clean)
  const hungry = await create(page, { job: 'graded', trial })
  await page.goto(`sandboxes/${hungry}?tab=terminal`)
  await type(page, 'tail /dev/zero; echo status $?')
  // The node kills the process, or the whole sandbox if the process is faster.
  await expect(page.getByText('status 137').or(page.locator('.head .state.failed'))).toBeVisible()
  await kill(page, hungry)
  await expect(fact(page, 'Disturbed')).toContainText('memory limit of 128 MiB') // the open page turns into the record
  await expect(fact(page, 'Peak memory')).toContainText('of 128 MiB')
  await expect(page.getByText(/reported by the guest/)).toBeVisible()
  await expect(fact(page, 'Metadata')).toContainText(`trial=${trial}`)
  await checkAppearance(page, 'record')

  await go(page, 'sandboxes?search=graded')
  await page.locator('#page').getByRole('link', { name: 'Report' }).click()
  await expect(page).toHaveURL(/report\?search=graded/)
  await expect(page.getByRole('heading', { name: 'of 2 sandboxes disturbed' })).toBeVisible() // a busy host can starve either
  const disturbed = page.getByRole('list', { name: 'Disturbed' }).getByRole('listitem').filter({ hasText: 'Out of memory' })
  await expect(disturbed).toHaveText([new RegExp(`^${hungry}Out of memory.*trial=${trial}`)])
  await expect(page.getByText('Run them again with more, such as 256 MiB.')).toBeVisible()
  await expect(page.locator('figure canvas')).toHaveCount(2)
  await expect(row(page, 'Peak memory')).toContainText('MiB')
  await checkAppearance(page, 'report')

  expect(JSON.parse(await exported(page, 'JSON'))).toMatchObject({
    sandboxes: 2,
    records: [{ metadata: { trial } }, { id: clean }],
  })

  await page.getByLabel('Metadata, such as').fill('job=graded trial=clean')
  await expect(page.getByRole('heading', { name: 'of 1 sandbox disturbed' })).toBeVisible()
  expect((await exported(page, 'CSV')).trim().split('\n').slice(1)).toEqual([expect.stringContaining(clean)])
  await kill(page, await create(page, { job: 'graded', trial: 'clean' }))
  await page.getByRole('button', { name: 'Refresh' }).click()
  await expect(page.getByRole('heading', { name: 'of 2 sandboxes disturbed' })).toBeVisible()

  await go(page, `sandboxes/${clean}`)
  await expect(fact(page, 'Ended')).toContainText('killed on request')
})

// The state is a fixture, because no request makes a sandbox fail.
test('report: a lost sandbox shows its incomplete record', async ({ page }) => {
  const id = await create(page, { job: 'stranded' })
  const sandbox = await (await page.request.get(`${at}/${id}`, { headers })).json()
  await kill(page, id)
  const record = await (await page.request.get(`${at}/${id}/record`, { headers })).json()
  await page.route(`${at}/${id}`, route => route.fulfill({ json: { ...sandbox, state: 'lost', generation: 99 } }))
  await page.route(`${at}/${id}/record`, route => route.fulfill({ json: { ...record, incomplete: 'its node was lost' } }))
  await page.goto(`sandboxes/${id}`)
  await expect(fact(page, 'Incomplete record')).toContainText('its node was lost')
  await checkAppearance(page, 'record-lost')
})

test('report: stores the time range in the URL, and explains an empty or invalid one', async ({ page }) => {
  await page.goto('report')
  await page.getByLabel('To', { exact: true }).fill('2020-01-15T12:00')
  await expect(page.getByText('No results')).toBeVisible()
  await page.reload()
  await expect(page.getByLabel('To', { exact: true })).toHaveValue('2020-01-15T12:00')
  await page.getByLabel('From').fill('2021-01-15T12:00')
  await expect(page.getByRole('alert')).toContainText('must be later than')
})
