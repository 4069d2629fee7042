import { truncateSync, writeFileSync } from 'node:fs'
import { expect, test } from '@playwright/test'
import { ada, clickRowAction, more, row } from './people.ts'

test.use({ storageState: ada })

test('creates, tests and deletes a storage class', async ({ page }) => {
  await page.goto('volumes?tab=classes')
  await page.getByRole('button', { name: 'Create storage class' }).click()
  const dialog = page.getByRole('dialog')
  await dialog.getByLabel('Name').fill('scratch')
  await dialog.getByLabel('Driver').selectOption('nfs')
  await dialog.getByLabel('Server', { exact: true }).fill('nas.example.com')
  await dialog.getByLabel('Remote path').fill('/export')
  await expect(dialog.getByText('cloister storage-class create scratch --driver nfs -p server=nas.example.com -p path=/export')).toBeVisible()
  await dialog.getByLabel('Driver').selectOption('local')
  await expect(dialog.getByText('cloister storage-class create scratch --driver local', { exact: true })).toBeVisible()
  await dialog.getByRole('button', { name: 'Create storage class' }).click()
  for (const again of [false, true]) {
    if (again) await clickRowAction(page, 'scratch', 'Test scratch')
    for (const node of ['server', 'node1']) await expect(dialog.locator('.fact', { hasText: node })).toContainText('/s, ')
    await dialog.getByRole('button', { name: 'Close' }).last().click()
  }
  await clickRowAction(page, 'scratch', 'Set as default scratch')
  await expect(row(page, 'scratch')).toContainText('default')
  await page.getByRole('row', { name: /^local / }).hover() // the scratch row also contains "local", as its driver
  await page.getByRole('button', { name: 'Set as default local' }).click()
  await expect(row(page, 'scratch')).not.toContainText('default')
  await clickRowAction(page, 'scratch', 'Delete scratch')
  await dialog.getByRole('button', { name: 'Delete' }).click()
  await expect(row(page, 'scratch')).toHaveCount(0)
})

test('adds a host directory, and mounts it in a running sandbox', async ({ page }) => {
  const dir = process.env.CONSOLE_HOST_DIR ?? ''
  const dialog = page.getByRole('dialog')
  await page.goto('sandboxes?new=sandbox')
  await dialog.getByRole('button', { name: /^Create/ }).click()
  await page.waitForURL(/sandboxes\/\w{20}/)
  const id = page.url().match(/sandboxes\/(\w+)/)?.[1] ?? ''
  await page.goto('volumes')
  await page.getByRole('button', { name: 'Add host directory' }).click()
  await dialog.getByLabel('Name').fill('offered')
  await dialog.getByRole('textbox', { name: 'Directory' }).fill(dir)
  await dialog.getByRole('button', { name: 'Create volume' }).click()
  await clickRowAction(page, dir, 'Mount offered')
  await dialog.getByLabel('Sandbox ID').fill(id)
  await dialog.getByLabel('Subpath').fill('part')
  await expect(dialog.getByText(`cloister sandbox mount ${id} offered/part:/data`)).toBeVisible()
  await dialog.getByRole('button', { name: 'Mount', exact: true }).click()
  await row(page, dir).getByRole('link', { name: id }).click()
  await expect(page.getByText('offered/part → /data')).toBeVisible()
  await more(page, 'Kill')
  await dialog.getByRole('button', { name: 'Kill' }).click()
  await expect(page.getByRole('heading', { name: 'Sandboxes', level: 1 })).toBeVisible()
})

test('an image upload shows progress and resumes after it is cancelled', async ({ page, context }) => {
  const disk = test.info().outputPath('My Disk.raw')
  writeFileSync(disk, 'disk')
  truncateSync(disk, 20 << 20)
  const parts: string[] = []
  let offline = true
  await context.route('**/v1/files/**', async route => {
    const at = new URL(route.request().url()).searchParams.get('offset')
    if (route.request().method() !== 'PUT') return route.continue()
    if (offline && at !== '0') return route.abort() // drop the connection after the first chunk
    parts.push(at ?? '')
    return route.continue()
  })
  await page.goto('images')
  const send = async () => {
    await page.getByRole('button', { name: 'Add image' }).click()
    const dialog = page.getByRole('dialog')
    await dialog.getByLabel('Source').selectOption('file')
    await dialog.getByLabel('File').setInputFiles(disk)
    await expect(dialog.getByLabel('Name')).toHaveValue('my-disk')
    await dialog.getByRole('button', { name: 'Add image' }).click()
  }
  await send()
  await expect(page.getByText('Uploading My Disk.raw: 80%')).toBeVisible()
  await page.getByRole('button', { name: 'Cancel' }).click()
  await expect(page.getByText('Cancelled')).toBeVisible()
  offline = false
  await send()
  await expect(row(page, 'my-disk')).toContainText('Ready')
  expect(parts).toEqual(['0', String(16 << 20)])
  await clickRowAction(page, 'my-disk', 'Delete my-disk')
  await page.getByRole('dialog').getByRole('button', { name: 'Delete' }).click()
  await expect(row(page, 'my-disk')).toHaveCount(0)
})

test('draws a network, and adds and removes an outbound rule', async ({ page }) => {
  await page.goto('networks')
  const lab = page.locator('.panel', { hasText: 'lab' })
  await expect(lab.locator('.map a')).toHaveCount(2)
  await expect(lab.locator('.map line')).toHaveCount(1)
  await lab.getByRole('button', { name: 'Expose lab' }).click()
  const dialog = page.getByRole('dialog')
  await dialog.getByLabel('Address and port').fill('192.0.2.7:5432')
  await expect(dialog.getByText('cloister network expose lab 192.0.2.7:5432')).toBeVisible()
  await dialog.getByRole('button', { name: 'Expose', exact: true }).click()
  await expect(lab.getByRole('listitem').filter({ hasText: '192.0.2.7:5432' })).toContainText('outbound')
  await expect(lab.locator('.map')).toContainText('192.0.2.7:5432')
  await lab.getByRole('button', { name: 'Remove rule for 192.0.2.7:5432' }).click()
  await expect(lab.getByText('192.0.2.7:5432')).toHaveCount(0)
})
