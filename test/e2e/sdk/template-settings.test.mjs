// Tests the user, the directory and the variables that sandboxes get from builds and images.

import assert from 'node:assert/strict'
import { test } from 'node:test'
import { Sandbox, Template } from 'e2b'
import { call, cloister, removeTemplates, unique, using } from './support.mjs'

const image = `${process.env.E2E_REGISTRY}/task`
const root = { user: 'root' }
const output = async (s, command, opts) => (await s.commands.run(command, opts)).stdout.trim()

async function build(t, template, log = []) {
  const name = unique('settings')
  t.after(() => removeTemplates(name))
  await Template.build(template, name, { onBuildLogs: entry => log.push(entry.message) })
  return name
}

test("without WORKDIR, only the SDK's commands start in their own user's home", async t => {
  const name = await build(t, Template().fromTemplate('small').runCmd('pwd >step', root))
  await using(Sandbox.create(name), async s => {
    assert.equal(await output(s, 'pwd; cat step', root), '/root\n/root')
    assert.equal(await output(s, 'pwd'), '/home/user')
    assert.equal((await cloister('sandbox', 'exec', '-u', 'root', s.sandboxId, '--', 'bash', '-c', 'pwd')).stdout, '/home/user\n')
    await cloister('sandbox', 'restart', s.sandboxId)
    const { snapshotId } = await s.createSnapshot()
    t.after(() => removeTemplates(snapshotId))
    await using(Sandbox.create(snapshotId), async copy => assert.equal(await output(copy, 'pwd', root), '/root'))
  })
})

test('credentials are build-only', async t => {
  const log = []
  const steps = () =>
    Template()
      .fromTemplate('small')
      .setEnvs({ CLONE_TOKEN: 'made-up', MODE: 'fast' })
      .setEnvs({ REMOTE: 'https://$CLONE_TOKEN@git' })
  const name = await build(
    t,
    steps()
      .runCmd('echo $REMOTE; echo $REMOTE >step')
      .setStartCmd('echo $CLONE_TOKEN >start; exec sleep 999', 'grep "$CLONE_TOKEN" start'),
    log,
  )
  await using(Sandbox.create(name), async s => {
    assert.equal(await output(s, 'echo "$MODE,$CLONE_TOKEN,$REMOTE"; cat step start'), 'fast,,\nhttps://made-up@git\nmade-up')
    assert.doesNotMatch(JSON.stringify(await s.commands.list()), /made-up/)
  })
  const failure = await build(t, steps().runCmd('echo made-up >&2; false'), log).catch(e => e.message)
  assert.match(failure, /exit status 1/)
  assert.match(log.join('\n'), /CLONE_TOKEN is build-only/)
  assert.doesNotMatch([failure, ...log, await (await call('/v1/templates')).text()].join('\n'), /made-up/)
})

test('HOME belongs to the user who runs', async t => {
  const recipes = [Template().fromImage(image).runCmd('touch ~/built'), Template().fromImage(image).setEnvs({ HOME: '/root' })]
  for (const template of [`docker://${image}`, ...(await Promise.all(recipes.map(recipe => build(t, recipe))))]) {
    const metadata = template.startsWith('docker://') ? { 'cloister.dev/image-mode': 'e2b' } : {}
    await using(Sandbox.create(template, { metadata }), async s => {
      for (const [user, home] of Object.entries({ user: '/home/user', root: '/root', ada: '/home/ada' }))
        assert.equal(await output(s, 'echo $USER $HOME', { user }), `${user} ${home}`)
      await s.commands.run('touch ~/notes')
    })
  }
})

test("a request can apply the image's USER and WORKDIR", async () => {
  for (const [tag, want] of Object.entries({
    latest: '1000 /home/ada /var',
    root: '0 /root /root',
    unlisted: '4321 /home/u4321 /var',
  })) {
    const metadata = { 'cloister.dev/image-user': 'true' }
    await using(Sandbox.create(`docker://${image}:${tag}`, { metadata }), async s =>
      assert.equal(await output(s, 'echo $UID $HOME $PWD'), want),
    )
  }
})
