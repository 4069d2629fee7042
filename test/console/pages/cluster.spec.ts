import { expect, test } from '@playwright/test'
import { ada, go, clickRowAction, row } from './people.ts'

test.use({ storageState: ada })

test('shows a host problem and its remedy', async ({ page }) => {
  const problem = { check: 'firewall', detail: 'ufw drops forwarded packets', remedy: 'ufw route allow in on clo+' }
  const listed = page.waitForResponse('**/v1/nodes')
  await page.goto('nodes')
  const nodes: object[] = await (await listed).json()
  await page.route('**/v1/nodes', route => route.fulfill({ json: nodes.map(node => ({ ...node, problems: [problem] })) }))
  await page.goto('./')
  await page.getByRole('link', { name: `On node1, ${problem.detail}` }).click()
  await expect(page.getByText(problem.remedy)).toBeVisible()
})

test('cordons, uncordons and labels a node', async ({ page }) => {
  await page.goto('nodes')
  await row(page, 'node1').getByRole('link').click()
  await page.getByRole('button', { name: 'Cordon' }).click()
  await page.getByLabel('Reason').fill('new disk on Friday')
  await expect(page.getByText("--reason 'new disk on Friday'")).toBeVisible()
  await page.getByRole('dialog').getByRole('button', { name: 'Cordon' }).click()
  await expect(page.getByText('new disk on Friday').first()).toBeVisible()
  await page.getByRole('button', { name: 'Uncordon' }).click()
  await expect(page.getByRole('button', { name: 'Cordon', exact: true })).toBeVisible()
  await page.getByRole('button', { name: 'More' }).click()
  await page.getByRole('menuitem', { name: 'Edit labels' }).click()
  await page.getByRole('dialog').getByLabel('Labels').fill('zone=eu\n')
  await page.getByRole('button', { name: 'Save' }).click()
  await expect(page.getByText('zone=eu', { exact: true }).first()).toBeVisible()
})

test('shows the join command for a new node', async ({ page }) => {
  await page.goto('nodes')
  await page.getByRole('button', { name: 'Add node' }).click()
  await expect(page.getByText(/sudo cloister join \S+:3003 --token \S+/)).toBeVisible()
})

test('creates and deletes volumes, networks, projects and API keys', async ({ page }) => {
  for (const [path, button, name, remove] of [
    ['volumes', 'Create volume', 'scratch', 'Delete scratch'],
    ['networks', 'Create network', 'backend', 'Delete backend'],
    ['projects', 'Create project', 'summer', 'Delete summer'],
    ['keys', 'Create key', 'robot', 'Revoke robot'],
  ] as const) {
    await go(page, path)
    await page.getByRole('button', { name: button }).click()
    const dialog = page.getByRole('dialog')
    await dialog.getByLabel('Name').fill(name)
    await dialog.getByRole('button', { name: button }).click()
    if (path === 'keys') await dialog.getByRole('button', { name: 'Close' }).last().click()
    if (path === 'networks') await page.getByRole('button', { name: remove }).click() // networks are panels, not table rows
    else await clickRowAction(page, name, remove)
    await page.getByRole('dialog').getByRole('button', { name: path === 'keys' ? 'Revoke' : 'Delete' }).click()
    await expect(page.getByRole('button', { name: remove })).toHaveCount(0)
  }
})

test('takes a read-only snapshot of a volume', async ({ page }) => {
  await page.goto('volumes')
  await clickRowAction(page, 'results', 'Clone results')
  const dialog = page.getByRole('dialog')
  await dialog.getByLabel('Name').fill('results-kept')
  await dialog.getByLabel('Read-only snapshot').check()
  await expect(dialog.getByText('cloister volume snapshot results --name results-kept')).toBeVisible()
  await dialog.getByRole('button', { name: 'Clone', exact: true }).click()
  await expect(row(page, 'results-kept')).toBeVisible()
})

test('verifies the audit log and changes the scheduling strategy', async ({ page }) => {
  await page.goto('audit')
  await page.getByRole('button', { name: 'Verify log' }).click()
  await expect(page.getByText('Audit log verified')).toBeVisible()
  await go(page, 'settings?tab=cluster')
  await page.getByLabel('Strategy').selectOption('round_robin')
  await expect(page.getByText(/"strategy":"round_robin".* cloister schedule set -/)).toBeVisible()
})

test('search finds a node by name', async ({ page }) => {
  await page.goto('')
  await expect(page.getByRole('heading', { name: 'Overview' })).toBeVisible()
  await page.keyboard.press('Control+k')
  await page.getByRole('combobox', { name: 'Search' }).fill('node1')
  await expect(page.getByRole('option', { name: /node1/ })).toBeVisible()
  await page.keyboard.press('Enter')
  await expect(page.getByRole('heading', { name: 'node1' })).toBeVisible()
})
