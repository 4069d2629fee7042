import { expect, test } from '@playwright/test'
import { ada, more, row } from './people.ts'

test.use({ storageState: ada })

test('a drained node shows why it is unschedulable', async ({ page }) => {
  await page.goto('nodes/node1')
  await more(page, 'Drain')
  await page.getByRole('dialog').getByRole('button', { name: 'Drain' }).click()
  await expect(page.getByRole('img', { name: /^Drain: 100/ })).toBeVisible()
  await expect(page.getByText('Drain complete.')).toBeVisible()
  await expect(page.locator('.fact', { hasText: 'Available capacity' })).toContainText(/None: .*(drain|cordon)/)
  await page.getByRole('button', { name: 'Uncordon' }).click()
  await expect(page.getByRole('button', { name: 'Cordon', exact: true })).toBeVisible()
})

test('an open page shows a notice during a server restart and reconnects', async ({ page, request }) => {
  await page.goto('sandboxes')
  await row(page, 'job=crawl').getByRole('link').click()
  await page.getByRole('link', { name: 'Terminal' }).click()
  await expect(page.getByText('Connected')).toBeVisible()
  // The shell counts until Enter is pressed, so its output spans an outage of any length.
  const count = 'until [ -e /tmp/$$ ]; do printf "$((++i)),"; sleep 0.25; done; echo "last=$i"'
  await page.keyboard.type(`word=kept; ({ ${count}; } & read; >/tmp/$$; wait)\n`)
  const screen = page.locator('.xterm-rows')
  await expect(screen).toContainText('1,2,')
  const kept = () => performance.getEntriesByType('resource').some(one => /\/keys-[^/]*\.js$/.test(one.name))
  await page.waitForFunction(kept) // the shortcuts dialog must be prefetched before the server stops
  await request.post(`${process.env.CONSOLE_CONTROL}/stop`)
  await expect(page.getByText('Cannot reach the server')).toBeVisible()
  await page.getByRole('heading', { level: 1 }).click()
  await page.keyboard.press('?')
  await expect(page.getByRole('dialog', { name: 'Keyboard shortcuts' })).toBeVisible()
  await page.keyboard.press('Escape')
  await request.post(`${process.env.CONSOLE_CONTROL}/start`)
  await expect(page.getByText('Cannot reach the server')).toHaveCount(0)
  await expect(page.getByText('Connected')).toBeVisible()
  await page.locator('.xterm').click()
  await page.keyboard.press('Enter')
  await expect(screen).toContainText(/last=\d/) // the echo of earlier input would split the numbers
  await page.keyboard.type('echo "it is $word"\n')
  await expect(screen).toContainText('it is kept')
  const text = (await screen.textContent()) ?? ''
  const last = Number(/last=(\d+)/.exec(text)?.[1])
  expect(text.match(/\d+,/g)).toEqual(Array.from({ length: last }, (_, i) => `${i + 1},`))
})
