import { Sandbox, Template } from 'e2b'
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { testGateway } from '../sdk/mcp-servers.mjs'

test('the mcp option uses the built-in template', async (t) => {
  await assert.rejects(Sandbox.create({ mcp: { exa: {} } }), /"exa".*catalog/)
  await testGateway(t, Template().fromTemplate('mcp-gateway'), 64) // longer than the SDK waits
})
