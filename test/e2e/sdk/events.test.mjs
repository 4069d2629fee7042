// The SDK has no methods for these routes. E2B documents them as plain HTTP.
import { Sandbox } from 'e2b'
import assert from 'node:assert/strict'
import { call, eventually, sandboxTest } from './support.mjs'

async function send(method, path, body, status = 200) {
  const r = await call(path, { method, body: JSON.stringify(body) })
  const answer = await r.json()
  assert.equal(r.status, status, JSON.stringify(answer))
  return answer
}

sandboxTest('metadata changes, and lifecycle events are listed', async (s) => {
  const path = `/sandboxes/${s.sandboxId}`
  await send('PATCH', path, { metadata: { old: null, added: '3' } })
  await s.pause()
  await send('PATCH', path, { metadata: {} }, 409)
  await Sandbox.connect(s.sandboxId)
  assert.deepEqual((await s.getInfo()).metadata, { kept: '1', added: '3' })
  await s.setTimeout(30_000)
  await s.kill()
  const names = async (query) => (await send('GET', `/events${path}?${query}`)).map((e) => e.type.replace('sandbox.lifecycle.', '')).join(' ')
  await eventually(async () => await names('limit=1') === 'killed', 'the last event')
  assert.equal(await names('orderAsc=true'), 'created updated paused resumed updated killed')
  assert.equal(await names('offset=2&limit=2'), 'resumed paused')
  assert.equal(await names('types=sandbox.lifecycle.created&types=sandbox.lifecycle.paused'), 'paused created')
  const [killed, updated, resumed, paused] = await send('GET', `/events${path}`)
  const { execution, ...data } = killed.eventData
  assert.ok(execution.execution_time >= 0 && execution.vcpu_count > 0 && execution.memory_mb > 0)
  assert.deepEqual(data, { kill_reason: 'request', sandbox_metadata: { kept: '1', added: '3' } })
  assert.ok(updated.eventData.set_timeout && updated.sandboxTemplateId)
  assert.equal(killed.sandboxExecutionId, resumed.sandboxExecutionId)
  assert.notEqual(paused.sandboxExecutionId, resumed.sandboxExecutionId)
}, { metadata: { kept: '1', old: '2' } })
