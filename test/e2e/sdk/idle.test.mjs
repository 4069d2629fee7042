// Tests the idle timeout, a Cloister extension that counts from the last use of a sandbox.
import { Sandbox } from 'e2b'
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { call, eventually } from './support.mjs'

/** Creates a sandbox that is paused after the given number of idle seconds. */
async function idle(timeout) {
  const body = { templateID: 'base', timeout, autoPause: true, autoResume: { enabled: true }, idleTimeout: true, secure: true }
  const answer = await call('/sandboxes', { method: 'POST', body: JSON.stringify(body) })
  assert.equal(answer.status, 201)
  return (await answer.json()).sandboxID
}

/** Queries the sandbox through the API, which does not count as activity. */
async function info(id) {
  return (await call(`/sandboxes/${id}`)).json()
}

test('activity keeps a sandbox running; an idle one is paused', async () => {
  const id = await idle(3)
  try {
    const s = await Sandbox.connect(id, { timeoutMs: 3000 })
    const begun = Date.now()
    await s.commands.run('sleep 8') // an open stream without traffic
    const lastUse = Date.now()
    assert.equal((await info(id)).state, 'running')
    assert.ok(new Date((await info(id)).endAt).getTime() - begun > 9000, 'its end has moved')
    await eventually(async () => (await info(id)).state === 'paused', 'the pause')
    const after = Date.now() - begun - 8000
    assert.ok(after > 2800 && Date.now() - lastUse < 9000, `paused ${after} ms after its last use`)
    assert.equal((await info(id)).reason, 'idle for 3s')
    assert.equal((await s.commands.run('echo back')).stdout, 'back\n')
  } finally {
    await Sandbox.kill(id)
  }
})

test('CPU activity keeps a sandbox running', async () => {
  const id = await idle(3)
  try {
    const s = await Sandbox.connect(id, { timeoutMs: 3000 })
    const begun = Date.now()
    const busy = await s.commands.run('timeout 20 sh -c "while :; do :; done"', { background: true, timeoutMs: 0 })
    await busy.disconnect()
    await eventually(async () => (await info(id)).state === 'paused', 'the pause')
    const after = Date.now() - begun
    assert.ok(after > 20_000, `paused after ${after} ms, while it computed for 20 s`)
  } finally {
    await Sandbox.kill(id)
  }
})
