import { expect, test } from '@playwright/test'
import { checkAppearance } from './look.ts'
import { ada, clickRowAction, row } from './people.ts'

test.use({ storageState: ada })

test('egress: creates, rotates and deletes a secret', async ({ page }) => {
  await page.goto('secrets')
  await page.getByRole('button', { name: 'Create secret' }).click()
  const dialog = page.getByRole('dialog')
  await dialog.getByLabel('Name').fill('forge')
  await dialog.getByLabel('Value').fill('first-value')
  await dialog.getByLabel('Hosts').fill('api.a.test')
  await expect(dialog.getByText('cloister secret create forge --host api.a.test', { exact: true })).toBeVisible()
  await dialog.getByRole('button', { name: 'Create secret' }).click()
  await clickRowAction(page, 'forge', 'Rotate forge')
  await dialog.getByLabel('Value').fill('second-value')
  await dialog.getByRole('button', { name: 'Rotate' }).click()
  await expect(row(page, 'forge').getByRole('cell', { name: '2', exact: true })).toBeVisible()
  await page.reload()
  await expect(row(page, 'forge')).toContainText('api.a.test')
  await checkAppearance(page, 'secrets')
  await clickRowAction(page, 'forge', 'Delete forge')
  await dialog.getByRole('button', { name: 'Delete' }).click()
  await expect(row(page, 'forge')).toHaveCount(0)
})

// The log is a fixture, so that the sandbox sends nothing. test/hosts/matrix reads real logs.
test('egress: allows a denied host from the log', async ({ page, context }) => {
  const at = process.env.CONSOLE_URL?.replace('/console/', '/v1/sandboxes') ?? ''
  const headers = { Origin: new URL(at).origin, 'Sec-Fetch-Site': 'same-origin' }
  const egress = { allow: ['a.test'], deny: ['0.0.0.0/0'], headers: { 'a.test': { Key: 'value' } } }
  const { id } = await (await context.request.post(at, { data: { egress }, headers })).json()
  const entries = ['b.test', '*.test'].map((name, i) => ({ time: `2026-01-01T00:00:0${i}Z`, protocol: 'dns', name, verdict: 'denied', rule: '0.0.0.0/0' }))
  await page.route('**/egress/log*', route => {
    const after = new URL(route.request().url()).searchParams.get('after') ?? ''
    return route.fulfill({ json: entries.filter(entry => entry.time > after) })
  })
  await page.goto(`sandboxes/${id}?tab=egress`)
  await expect(row(page, '*.test')).toContainText('Denied')
  await expect(row(page, '*.test').locator('button')).toHaveCount(0)
  await checkAppearance(page, 'egress')
  await clickRowAction(page, 'b.test', 'Allow this host b.test')
  await page.getByRole('dialog').getByRole('button', { name: 'Allow this host' }).click()
  await expect(page.getByText('Allow a.test, b.test')).toBeVisible()
  await expect(page.getByText('Injected headers a.test')).toBeVisible()
  await context.request.delete(`${at}/${id}`, { headers })
})
