import { expect, test } from '@playwright/test'
import { checkAppearance } from './look.ts'
import { ada, clickRowAction, row } from './people.ts'

test.use({ storageState: ada })

test('servers: shows the only one, and the command that adds another', async ({ page }) => {
  await page.goto('servers')
  await expect(row(page, 'server')).toContainText('Leader')
  await expect(page.getByText('No failover')).toBeVisible()
  await expect(page.getByText('No backup')).toBeVisible()
  await page.getByRole('button', { name: 'Add server' }).click()
  await expect(page.getByText(/sudo cloister join \S+:3003 --token \S+ --role server/)).toBeVisible()
})

// The cluster of these tests has one server, so this test supplies the responses of three.
test('servers: shows lag and failures, moves the leadership and removes one', async ({ page }) => {
  const server = (n: number, role: string, state: string, lag: number) => ({
    id: `id${n}`, name: `host${n}`, version: '0.3.0', address: `192.0.2.${n}:3003`, role, state, lag, missing_images: 0,
  })
  const servers = [server(1, 'leader', 'ready', 0), server(2, 'standby', 'ready', 1), server(3, 'standby', 'unreachable', 412)]
  const changes: string[] = []
  await page.route('**/v1/servers', route => route.fulfill({ json: { servers, term: '0.7', fault_tolerance: 0, warnings: ['server host3 is unreachable'] } }))
  await page.route('**/v1/servers/*', (route, request) => {
    changes.push(`${request.method()} ${new URL(request.url()).pathname} ${request.postData() ?? ''}`)
    return route.fulfill({ json: servers[1] })
  })
  await page.goto('')
  await page.getByRole('link', { name: 'server host3 is unreachable' }).click()
  await expect(row(page, 'host3')).toContainText(/Unreachable.*412 entries/)
  await checkAppearance(page, 'servers')
  await clickRowAction(page, 'host2', 'Make leader host2')
  await clickRowAction(page, 'host3', 'Remove host3')
  await page.getByRole('dialog').getByRole('button', { name: 'Remove' }).click()
  await expect.poll(() => changes).toEqual(['POST /v1/servers/step-down {"to":"id2"}', 'DELETE /v1/servers/id3 '])
})
