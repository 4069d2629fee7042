// Tests the calls that the SDK added after 2.51. They run only with the newest release.
import { FileType, InvalidArgumentError, Sandbox, SandboxNotRunningError } from 'e2b'
import assert from 'node:assert/strict'
import { removeTemplates, sandboxTest, using } from './support.mjs'

sandboxTest('input arrives in order on one stream, for commands and terminals', async (s) => {
  const cat = await s.commands.run('cat', { background: true, stdin: true })
  const input = s.commands.streamInput(cat.pid)
  const lines = Array.from({ length: 200 }, (_, i) => `${i}\n`)
  for (const line of lines) await input.send(line)
  await input.close()
  await cat.closeStdin()
  assert.equal((await cat.wait()).stdout, lines.join(''))

  let shown = ''
  const terminal = await s.pty.create({ cols: 80, rows: 24, onData: (data) => { shown += new TextDecoder().decode(data) } })
  await s.pty.resize(terminal.pid, { cols: 100, rows: 30 })
  const keys = s.pty.streamInput(terminal.pid)
  await keys.send('stty size; exit\n')
  await keys.close()
  await terminal.wait()
  assert.match(shown, /30 100/)
})

sandboxTest('symlinks are distinguished from their targets', async (s) => {
  await s.commands.run('mkdir -p t/dir; touch t/file; ln -s file t/to-file; ln -s dir t/to-dir; ln -s nowhere t/to-nothing')
  const types = Object.fromEntries((await s.files.list('t')).map((e) => [e.name, e.type]))
  assert.deepEqual(types, {
    dir: FileType.DIR, file: FileType.FILE, 'to-dir': FileType.SYMLINK, 'to-file': FileType.SYMLINK, 'to-nothing': FileType.SYMLINK,
  })
  assert.equal((await s.files.getInfo('t/to-dir')).symlinkTarget, '/home/user/t/dir')
})

sandboxTest('files are written from buffers and generators', async (s) => {
  await s.files.write('buffer', Buffer.from('whole'))
  await s.files.write('pieces', (async function* () {
    for (const piece of ['in ', 'three ', 'pieces']) yield Buffer.from(piece)
  })())
  await s.files.write('packed', 'packed', { gzip: true })
  assert.deepEqual(await Promise.all(['buffer', 'pieces', 'packed'].map((f) => s.files.read(f))), ['whole', 'in three pieces', 'packed'])
})

sandboxTest('output retention can be disabled', async (s) => {
  let length = 0
  const ended = await s.commands.run('seq 100000', { retainOutput: false, onStdout: (text) => { length += text.length } })
  assert.equal(ended.stdout, undefined)
  assert.equal(length, 588895)
})

sandboxTest('the SDK works over HTTP/1.1', async (s) => {
  const other = await Sandbox.connect(s.sandboxId, { httpVersion: '1.1' })
  assert.equal((await other.commands.run('echo again')).stdout, 'again\n')
})

sandboxTest('pause modes, snapshot modes, and up to 20 forks', async (s) => {
  await s.files.write('kept', 'kept')
  await s.commands.run('sleep 600', { background: true, timeoutMs: 0 })
  const snapshot = await s.createSnapshot({ mode: 'filesystem' })
  try {
    await using(Sandbox.create(snapshot.snapshotId), async (copy) => {
      assert.equal((await copy.commands.run('cat kept; pgrep -x sleep || echo " alone"')).stdout, 'kept alone\n')
    })
  } finally {
    await removeTemplates(snapshot.snapshotId)
  }
  assert.equal(await s.pause({ mode: 'filesystem' }), true)
  await s.connect()
  assert.equal(await s.files.read('kept'), 'kept')
  await assert.rejects(s.fork({ count: 21 }), InvalidArgumentError)
  const { startedAt, endAt } = await using((await s.fork())[0], (fork) => fork.getInfo())
  assert.ok(endAt - startedAt >= 14_000 && endAt - startedAt < 60_000, `a fork without a timeout runs from ${startedAt} to ${endAt}`)
})

sandboxTest('a stopped sandbox is distinguished from an unreachable one', async (s) => {
  await s.pause()
  await assert.rejects(s.commands.run('true'), SandboxNotRunningError)
  await assert.rejects(s.files.read('x'), SandboxNotRunningError)
  await s.connect()
  const command = assert.rejects((await s.commands.run('sleep 600', { background: true })).wait(), SandboxNotRunningError)
  await s.kill()
  await command
  await assert.rejects(s.commands.run('true'), SandboxNotRunningError)
})
