import assert from 'node:assert/strict'
import { test } from 'node:test'
import { Agent } from '@mastra/core/agent'
import { Workspace } from '@mastra/core/workspace'
import { createDefaultMountableTemplate, E2BSandbox } from '@mastra/e2b'
import { Sandbox, Template } from 'e2b'
import { mastraModel } from './scripted.mjs'
import { download, serve } from './server.mjs'

function open(t, options) {
  const sandbox = new E2BSandbox(options)
  t.after(() => sandbox.destroy())
  return sandbox
}

test('concurrent agents build the default template, and run a command', async t => {
  const work = async n => {
    const workspace = new Workspace({ sandbox: open(t, {}) })
    const model = mastraModel(`command -v s3fs && python3 -c 'print("answer", ${n} * 7)'`)
    const agent = new Agent({ id: 'coder', name: 'coder', instructions: 'Use the sandbox.', model, workspace })
    assert.match((await agent.generate('Compute it')).text, new RegExp(`answer ${n * 7}`))
  }
  await Promise.all([6, 7].map(work))
})

test('a stopped sandbox resumes with its server in another instance', async t => {
  const first = open(t, { id: 'thread' })
  await first.writeFiles([{ path: 'note.txt', content: 'kept' }])
  assert.equal((await first.executeCommand(serve)).exitCode, 0)
  const { sandboxId } = first.e2b
  await first.stop()
  assert.equal((await Sandbox.getInfo(sandboxId)).state, 'paused')
  const second = open(t, { id: 'thread' })
  await second.start()
  assert.equal(await download(`${await second.networking.getPortUrl(8000)}/note.txt`), 'kept')
})

test('a killed sandbox is replaced, and a deleted template is rebuilt', async t => {
  const sandbox = open(t, {})
  await sandbox.executeCommand('true')
  await Sandbox.kill(sandbox.e2b.sandboxId)
  const url = `https://api.${process.env.E2B_DOMAIN}/templates/${createDefaultMountableTemplate().id}`
  assert.ok((await fetch(url, { method: 'DELETE', headers: { 'X-API-Key': process.env.E2B_API_KEY } })).ok)
  assert.equal((await sandbox.executeCommand('echo again')).stdout, 'again\n')
})

test('the token of a build does not reach the sandbox', async t => {
  const template = Template().fromTemplate('base').setEnvs({ GH_TOKEN: 'private', MODE: 'test' }).runCmd('test -n "$GH_TOKEN"')
  assert.equal((await open(t, { template }).executeCommand('echo $MODE$GH_TOKEN')).stdout, 'test\n')
})
