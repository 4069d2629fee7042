import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { readFile, writeFile } from 'node:fs/promises'
import { delimiter, join } from 'node:path'
import { test } from 'node:test'
import { Browser } from 'happy-dom'
import { api, cloister, eventually, inDirectory, unique } from './support.mjs'

const password = 'violet anchor 47 pebbles'

/** Runs the E2B CLI without an API key and with the given home directory. It types the answers at the prompts. */
function e2bAt(home, args, answers) {
  const { E2B_API_KEY, ...env } = process.env
  const child = spawn(join(import.meta.dirname, '../node_modules/.bin/e2b'), args, {
    env: { ...env, HOME: home, PATH: home + delimiter + env.PATH, E2B_DOCS_BASE: api + '/e2b' },
    timeout: 120_000,
  })
  return new Promise((resolve, reject) => {
    let said = ''
    const hear = (text) => {
      said += text
      if (answers && said.includes('Select')) {
        child.stdin.write(answers)
        answers = undefined
      }
    }
    child.stdout.on('data', hear)
    child.stderr.on('data', hear)
    child.on('error', reject)
    child.on('close', (code) => (code === 0 ? resolve(said) : reject(new Error(`e2b ${args.join(' ')} ended with ${code}: ${said}`))))
    if (!answers) child.stdin.end()
  })
}

/** Submits the form of a page as a user would, and returns the resulting page. */
async function fill(page, address, values, says) {
  await page.goto(address)
  await page.waitUntilComplete()
  for (const [name, value] of Object.entries(values)) {
    page.mainFrame.document.querySelector(`input[name=${name}]`).value = value
  }
  page.mainFrame.document.querySelector('button').click()
  await eventually(() => says.test(page.mainFrame.document?.querySelector('[role=status]')?.textContent ?? ''), `${says} on ${address}`)
}

test('e2b auth login prompts for name and password, and auth configure selects a project', async () => {
  const [name, first, second] = [unique('ada'), unique('course'), unique('lab')]
  const browser = new Browser({ settings: { enableJavaScriptEvaluation: true, suppressInsecureJavaScriptEnvironmentWarning: true } })
  try {
    await inDirectory(async (home) => {
      await cloister('project', 'create', first)
      await cloister('project', 'create', second)
      const { link } = JSON.parse((await cloister('user', 'create', name, '--role', 'member', '--project', first, '-o', 'json')).stdout)
      await cloister('user', 'role', name, 'member', '--project', second)
      const page = browser.newPage()
      await fill(page, link, { password, again: password }, /Saved/)

      await writeFile(join(home, 'xdg-open'), '#!/bin/sh\nprintf %s "$1" > "$HOME/opened.new" && mv "$HOME/opened.new" "$HOME/opened"\n', { mode: 0o755 })
      const login = e2bAt(home, ['auth', 'login'])
      const address = await eventually(() => readFile(join(home, 'opened'), 'utf8').catch(() => ''), 'the page')
      await fill(page, address, { username: name, password }, /Signed in/)
      assert.match(await login, new RegExp(`Logged in as .*${name}.* ${first}`))

      assert.match(await e2bAt(home, ['auth', 'configure'], '\x1b[B\r'), new RegExp(`${second}.* selected`))
      const made = (await e2bAt(home, ['sandbox', 'create', '--detach', 'base'])).match(/\bi[a-z0-9]{19}\b/)?.[0]
      const list = JSON.parse(await e2bAt(home, ['sandbox', 'list', '--format', 'json']))
      assert.deepEqual(list.map((s) => s.sandboxId), [made])
      assert.match((await cloister('sandbox', 'ls', '--project', second)).stdout, new RegExp(made))

      const { projectApiKey } = JSON.parse(await readFile(join(home, '.e2b', 'config.json'), 'utf8'))
      const status = async () => (await fetch(api + '/v2/sandboxes', { headers: { 'X-API-KEY': projectApiKey } })).status
      assert.equal(await status(), 200)
      await e2bAt(home, ['auth', 'logout'])
      assert.equal(await status(), 401)
    })
  } finally {
    await browser.close()
    await cloister('user', 'rm', name).catch(() => {})
    for (const p of [first, second]) await cloister('project', 'rm', p, '--force', '--yes').catch(() => {})
  }
})
