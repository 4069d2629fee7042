import { expect, test } from '@playwright/test'
import { ada, bob, password } from './people.ts'

// Each user sets a password through an invite link. The other tests reuse the sessions.
for (const [name, link, state] of [
  ['ada', process.env.CONSOLE_LINK, ada],
  ['bob', process.env.CONSOLE_OTHER_LINK, bob],
] as const) {
  test(`${name} sets a password and is signed in`, async ({ page }) => {
    await page.goto(link ?? '')
    await page.getByLabel('Password, at least 12').fill(password)
    await page.getByLabel('Confirm password').fill(password)
    await page.getByRole('button', { name: 'Save' }).click()
    await page.getByRole('link', { name: 'Open the console' }).click()
    await expect(page.getByRole('heading', { name: 'Overview' })).toBeVisible()
    await page.context().storageState({ path: state })
  })
}
