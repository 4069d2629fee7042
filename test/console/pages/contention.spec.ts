import { expect, type Page, test } from '@playwright/test'
import { checkAppearance } from './look.ts'
import { ada, row } from './people.ts'

test.use({ storageState: ada })

const chart = (page: Page, name: string) => page.locator('figure').filter({ hasText: name }).locator('output')

/** Changes each item of the list that a route returns. The test's cluster has no contention of its own. */
async function amend(page: Page, url: string, fields: (at: number, all: number) => object) {
  await page.route(url, async route => {
    const items: object[] = await (await route.fetch()).json()
    await route.fulfill({ json: items.map((item, at) => ({ ...item, ...fields(at + 1, items.length) })) })
  })
}

test('shows the contention of nodes and sandboxes', async ({ page }) => {
  await page.goto('nodes')
  await row(page, 'node1').getByRole('link').click()
  await expect(chart(page, 'CPU contention')).toHaveText(/^\d+%$/)

  await amend(page, '**/v1/utilization?*', (at, all) => ({ contention: (0.77 * at) / all }))
  await page.reload()
  await expect(chart(page, 'CPU contention')).toHaveText('77%')
  await checkAppearance(page, 'contention-node')

  await amend(page, '**/v1/sandboxes/*/metrics?*', (at, all) => ({ cpu_waited_seconds: (90 * at) / all }))
  await page.goto('sandboxes')
  await row(page, 'job=index').getByRole('link').first().click()
  await page.getByRole('link', { name: 'Metrics' }).click()
  await expect(chart(page, 'Total wait for a CPU')).toHaveText('1m 30s')
  await checkAppearance(page, 'contention-sandbox')
  await page.unrouteAll({ behavior: 'ignoreErrors' })
})
