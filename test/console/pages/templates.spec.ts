import { mkdirSync, writeFileSync } from 'node:fs'
import { dirname } from 'node:path'
import { gunzipSync } from 'node:zlib'
import { expect, test } from '@playwright/test'
import { checkAppearance } from './look.ts'
import { ada } from './people.ts'

test.use({ storageState: ada })

const dockerfile = 'FROM greetings\nARG WHO\nCOPY . /app\nRUN /app/greet.sh\n'

test('fixes a Dockerfile, streams the build log, cancels and rebuilds', async ({ page }) => {
  for (const [name, content] of Object.entries({
    Dockerfile: Buffer.from(`\ufeff${dockerfile}COPY missing /\n`.replaceAll('\n', '\r\n'), 'utf16le'), // the encoding that PowerShell writes
    '.dockerignore': '.env\n',
    '.env': 'hunter2',
    'greet.sh': '#!/bin/sh\necho "$(cat /app/texts/*ü.txt /app/empty) <b>$WHO</b>"\n',
    [`texts/${'ü'.repeat(70)}.txt`]: 'hello',
    empty: '',
    unique: crypto.randomUUID(), // forces an upload even when the test is retried
  })) {
    const path = test.info().outputPath('my app', name)
    mkdirSync(dirname(path), { recursive: true })
    writeFileSync(path, content)
  }
  const sent: string[] = []
  await page.route('**/v1/files/**', route => {
    const body = route.request().postDataBuffer()
    if (body) sent.push(gunzipSync(body).toString())
    return route.continue()
  })
  await page.goto('templates')
  await page.getByRole('button', { name: 'Create template' }).click()
  const dialog = page.getByRole('dialog')
  const build = dialog.getByRole('button', { name: 'Build', exact: true })
  const text = dialog.getByLabel('Dockerfile', { exact: true })
  await dialog.getByLabel('Name').fill('greeter')
  await expect(dialog).toContainText('omits symbolic links')
  await dialog.getByLabel('Build context').setInputFiles(test.info().outputPath('my app'))
  await dialog.getByLabel('Base template').selectOption('base')
  await dialog.getByLabel('Build arguments').fill('WHO=ada')
  await expect(dialog).toContainText(`cloister template build 'my app' --name greeter --from-template base --build-arg WHO=ada`)
  await build.click()
  await expect(dialog.getByRole('alert')).toContainText('line 5: "missing": no such file')
  await checkAppearance(page, 'templates-new')

  await page.route('**/v1/builds/**', route => route.abort(), { times: 1 }) // the log must resume after a failed request
  await text.fill(`${dockerfile}RUN sleep 600\n`)
  await build.click()
  await expect(page.getByRole('log')).toContainText('hello <b>ada</b>')
  await checkAppearance(page, 'templates-log')
  await page.getByRole('button', { name: 'Cancel build' }).click()
  await expect(page.getByText(/cloister template cancel \S+/)).toBeVisible()
  await expect(page.locator('.head .state')).toHaveText('Failed')

  await page.getByRole('button', { name: 'Rebuild' }).click()
  await expect(text).toHaveValue(/sleep 600/)
  await text.fill(dockerfile)
  await build.click()
  await expect(page.getByRole('button', { name: 'Create sandbox' })).toBeVisible({ timeout: 120_000 })
  expect(sent.map(one => one.includes('hunter2')), 'uploaded once, without ignored files').toEqual([false])
})

test('builds a Dockerfile with stages and a secret', async ({ page }) => {
  await page.goto('templates?new=template')
  const dialog = page.getByRole('dialog')
  await dialog.getByLabel('Name').fill('staged')
  const first = `FROM a AS first\nRUN --mount=type=secret,id=word,env=WORD echo "got $WORD" ${crypto.randomUUID()} >/f`
  await dialog.getByLabel('Dockerfile', { exact: true }).fill(`${first}\nFROM a\nCOPY --from=first /f /g\nRUN cat /g`)
  await dialog.getByLabel('Base template').selectOption('base')
  await dialog.getByLabel('Build secrets').fill('word=sesame')
  await dialog.getByRole('button', { name: 'Build', exact: true }).click()
  await expect(page.getByRole('log')).toContainText('got sesame', { timeout: 120_000 })
})

test('requests a built-in template with its options', async ({ page }) => {
  // The real build takes minutes, so the server is asked for the same options of a template that lacks them.
  await page.route('**/v1/builtin-templates/code-interpreter-v1', route =>
    route.continue({ url: route.request().url().replace('code-interpreter-v1', 'desktop') }),
  )
  await page.goto('templates')
  await page.getByRole('button', { name: 'Install built-in' }).click()
  const dialog = page.getByRole('dialog')
  await dialog.getByLabel('Include java').check()
  await expect(dialog).toContainText('cloister template install code-interpreter-v1 --with java')
  await dialog.getByRole('button', { name: 'Build', exact: true }).click()
  await expect(dialog.getByRole('alert')).toContainText('has no option "java"')
})

test('shows when an unused template is deleted', async ({ page }) => {
  const date = '2099-01-01T00:00:00Z'
  const dated = (template: object) => ({ ...template, delete_at: date }) // a real rule would affect the other tests
  await page.route(/\/v1\/templates(\/\w{20})?(\?|$)/, async route => {
    const response = await route.fetch()
    const body = await response.json()
    await route.fulfill({ response, json: Array.isArray(body) ? body.map(dated) : dated(body) })
  })
  await page.goto('templates')
  const shown = page.locator(`time[datetime="${date}"]`).first()
  await expect(shown).toBeVisible()
  await page.getByRole('link', { name: 'base', exact: true }).click()
  await expect(page.getByRole('heading', { name: 'base', exact: true })).toBeVisible()
  await expect(shown).toBeVisible()
  await page.unrouteAll({ behavior: 'ignoreErrors' })
})
