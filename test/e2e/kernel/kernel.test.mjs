// Tests the unmodified SDK with a sandbox that runs in a VM.

import assert from 'node:assert/strict'
import { test } from 'node:test'
import { Sandbox } from 'e2b'
import { port, using } from '../sdk/support.mjs'

const settings = { metadata: { 'cloister.dev/engine': 'qemu' }, timeoutMs: 600_000 }

test('a sandbox in a VM supports commands, files, ports and pause', async () => {
  await using(Sandbox.create({ ...settings, envs: { GREETING: 'hello' } }), async s => {
    const kernel = await s.commands.run('uname -r; echo "$GREETING $E2B_SANDBOX_ID $(hostname)"; id -un')
    assert.match(kernel.stdout, new RegExp(`^6\\..*\nhello ${s.sandboxId} ${s.sandboxId}\nuser\n$`))
    assert.equal((await s.commands.run('sudo sysctl -n kernel.ostype')).stdout, 'Linux\n')

    await s.files.write('/home/user/notes.txt', 'kept')
    assert.equal(await s.files.read('/home/user/notes.txt'), 'kept')
    assert.deepEqual(
      (await s.files.list('/home/user')).filter(f => f.name === 'notes.txt').map(f => f.size),
      [4],
    )

    const server = await s.commands.run('python3 -m http.server 8000 --directory /home/user', { background: true })
    let answer
    for (let i = 0; i < 600 && answer?.status !== 200; i++) {
      answer = await port(s, 8000, '/notes.txt')
      if (answer.status !== 200) await new Promise(r => setTimeout(r, 100))
    }
    assert.equal(await answer.text(), 'kept')

    // After a resume, its processes continue at another address, and its clock is correct.
    await s.pause()
    const again = await Sandbox.connect(s.sandboxId, { timeoutMs: 600_000 })
    assert.equal(await (await port(again, 8000, '/notes.txt')).text(), 'kept')
    const off = Date.now() / 1000 - Number((await again.commands.run('date +%s')).stdout)
    assert.ok(Math.abs(off) < 60, `the clock is off by ${off} s`)
    await again.commands.kill(server.pid)

    // Later sandboxes start from the boot snapshot of the first one, without any of its changes.
    await using(Sandbox.create(settings), async other => {
      const seen = await other.commands.run('hostname; ls /home/user')
      assert.equal(seen.stdout, `${other.sandboxId}\n`)
    })
  })
})

test('an unknown engine is rejected', async () => {
  await assert.rejects(Sandbox.create({ metadata: { 'cloister.dev/engine': 'xen' } }), /gvisor, qemu or container/)
})
