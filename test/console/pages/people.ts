import { join } from 'node:path'
import { type Browser, expect, type Page } from '@playwright/test'

/** The directory that stores each user's signed-in browser state. */
const dir = process.env.CONSOLE_STATE ?? '.'

export const ada = join(dir, 'ada.json')
export const bob = join(dir, 'bob.json')

export const password = 'correct horse battery'

/** Collects the page's uncaught exceptions and console errors in the returned array. */
export function collectErrors(page: Page): string[] {
  const errors: string[] = []
  page.on('pageerror', error => errors.push(error.message))
  page.on('console', message => {
    if (message.type() === 'error' && !message.text().includes('ERR_NETWORK_CHANGED')) errors.push(message.text())
  })
  return errors
}

/** Signs in through the login form. */
export async function signIn(page: Page, name: string) {
  await page.getByLabel('Username').fill(name)
  await page.getByLabel('Password').fill(password)
  await page.getByRole('button', { name: 'Sign in', exact: true }).click()
  await expect(page.getByRole('heading', { level: 1 })).not.toHaveText('Sign in')
}

/** Hovers over a row and clicks one of its action buttons. */
export async function clickRowAction(page: Page, text: string, button: string | RegExp) {
  await row(page, text).hover()
  await row(page, text).getByRole('button', { name: button }).click()
}

/** Locates the table rows that contain the text. */
export const row = (page: Page, text: string) => page.getByRole('row').filter({ hasText: text })

/** Navigates on the client side, without reloading the console. */
export async function go(page: Page, path: string) {
  if (page.url() === 'about:blank') return void (await page.goto(path))
  await page.evaluate(to => {
    history.pushState({}, '', to)
    dispatchEvent(new PopStateEvent('popstate'))
  }, `/console/${path}`)
}

/** Clicks an item in the page's More menu. */
export async function more(page: Page, name: string) {
  await page.getByRole('button', { name: 'More' }).click()
  await page.getByRole('menuitem', { name, exact: true }).click()
}

/** Opens a page in a new browser context that is not signed in. */
export async function visitor(browser: Browser, size = { width: 1280, height: 800 }) {
  const context = await browser.newContext({ baseURL: process.env.CONSOLE_URL, storageState: { cookies: [], origins: [] }, viewport: size })
  return context.newPage()
}

/** Types a line into the page's terminal. */
export async function type(page: Page, text: string) {
  await expect(page.getByText('Connected')).toBeVisible()
  await page.locator('.xterm').click()
  await page.keyboard.type(`${text}\n`)
}
