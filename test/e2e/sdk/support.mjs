// Helpers for the end-to-end tests. Each test has its own sandbox, which is killed even if the test fails.
import { Sandbox } from 'e2b'
import { execFile } from 'node:child_process'
import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'

/** Runs fn with a fresh sandbox that is killed afterwards. */
export function sandboxTest(name, fn, opts = {}) {
  test(name, async (t) => {
    const { template, ...rest } = opts
    const settings = { timeoutMs: 120_000, ...rest }
    const sandbox = await (template ? Sandbox.create(await template(), settings) : Sandbox.create(settings))
    try {
      await fn(sandbox, t)
    } finally {
      await Sandbox.kill(sandbox.sandboxId).catch(() => {})
    }
  })
}

/** Runs fn with a sandbox, which is killed afterwards; returns the result of fn. */
export async function using(sandbox, fn) {
  const s = await sandbox
  try {
    return await fn(s)
  } finally {
    await Sandbox.kill(s.sandboxId).catch(() => {})
  }
}

/** Waits until check() returns a truthy value, and returns it. */
export async function eventually(check, what, ms = 60_000) {
  const end = Date.now() + ms
  for (;;) {
    const got = await check()
    if (got) return got
    if (Date.now() > end) throw new Error(`timed out waiting for ${what}`)
    await new Promise((r) => setTimeout(r, 50))
  }
}

export const api = process.env.E2B_API_URL
export const proxy = process.env.E2B_SANDBOX_URL
export const key = process.env.E2B_API_KEY

/** Sends a request to the API without the SDK. */
export function call(path, init = {}) {
  return fetch(api + path, { ...init, headers: { 'X-API-KEY': key, 'Content-Type': 'application/json', ...init.headers } })
}

/** Sends a request to a port of a sandbox. */
export function port(sandbox, number, path = '/') {
  return fetch(proxy + path, { headers: { 'E2b-Sandbox-Id': sandbox.sandboxId, 'E2b-Sandbox-Port': String(number) } })
}

/** Returns a name that no other test uses. */
export function unique(what) {
  return `${what}-${Date.now().toString(36)}${Math.random().toString(36).slice(2, 8)}`
}

/** Deletes templates and snapshots by ID or name, and ignores missing ones. */
export async function removeTemplates(...ids) {
  for (const id of ids) await call(`/templates/${encodeURIComponent(id)}`, { method: 'DELETE' })
}

/** Runs fn with a temporary directory. */
export async function inDirectory(fn) {
  const dir = await mkdtemp(join(tmpdir(), 'cloister-e2e-'))
  try {
    return await fn(dir)
  } finally {
    await rm(dir, { recursive: true, force: true })
  }
}

/** Returns all items of a paginator. */
export async function all(pages) {
  const items = []
  while (pages.hasNext) items.push(...(await pages.nextItems()))
  return items
}

/** Runs a command with an empty standard input, because some commands read until EOF. */
export function run(file, args, opts) {
  return new Promise((resolve, reject) => {
    const child = execFile(file, args, { timeout: 120_000, ...opts }, (error, stdout, stderr) => (error ? reject(Object.assign(error, { stdout, stderr })) : resolve({ stdout, stderr })))
    child.stdin.end()
  })
}

/** Runs the E2B CLI. */
export const e2b = (...args) => run(join(import.meta.dirname, '../node_modules/.bin/e2b'), args)

/** Runs the Cloister CLI. */
export const cloister = (...args) => run(process.env.CLOISTER_BINARY, ['--data-dir', process.env.CLOISTER_DATA_DIR, ...args])
