import assert from 'node:assert/strict'
import { call, sandboxTest } from './support.mjs'

sandboxTest('a 512 MiB sandbox can write gigabytes of files', async (s) => {
  await s.commands.run('for i in 1 2 3 4; do head -c 1073741824 /dev/zero > f$i || exit 1; done; sync', { timeoutMs: 300_000 })
  assert.equal((await s.commands.run('du -sb f1 f2 f3 f4 | awk \'{n+=$1} END {printf "%.0f", n}\'')).stdout.trim(), String(4 * 1073741824))
  assert.equal(await s.isRunning(), true)
}, { timeoutMs: 600_000 })

sandboxTest('the disk grows with a restart, which the caller must allow', async (s) => {
  const resize = async (body) => {
    const response = await call(`/sandboxes/${s.sandboxId}/disk`, { method: 'PUT', body: JSON.stringify(body) })
    const result = await response.json()
    return [response.status, result.error_code ?? result]
  }
  const state = async () => (await s.commands.run('cat kept; df -m --output=size / | tail -n 1; [ ! -d /proc/$(cat pid)/fd ] || cat /proc/$(cat pid)/comm')).stdout.split(/\s+/)
  await s.commands.run('echo yes >kept; sleep 999 >/dev/null 2>&1 & echo $! >pid')
  const before = await (await call(`/sandboxes/${s.sandboxId}`)).json()
  const [, free] = await state()
  const [same, diskSizeMB] = [before.diskSizeMB, before.diskSizeMB + 256]
  assert.deepEqual(await resize({ diskSizeMB: same }), [200, { diskSizeMB: same, restarted: false }])
  assert.deepEqual(await resize({ diskSizeMB }), [409, 'disk_resize_restart_required'])
  for (const [size, code] of [[same - 1, 'not_larger'], [-1, 'not_larger'], [2 ** 24 - 1, 'above_limit'], [2 ** 24, 'above_limit']]) {
    assert.deepEqual(await resize({ diskSizeMB: size, allowRestart: true }), [400, `disk_size_${code}`])
  }
  assert.ok((await state()).includes('sleep'), 'a rejected call has restarted the sandbox')

  assert.deepEqual(await resize({ diskSizeMB, allowRestart: true }), [200, { diskSizeMB, restarted: true }])
  const [kept, grown, process] = await state()
  assert.deepEqual([kept, Number(grown) > Number(free), process === 'sleep'], ['yes', true, false])
  assert.equal((await (await call(`/sandboxes/${s.sandboxId}`)).json()).diskSizeMB, diskSizeMB)
  await s.pause()
  assert.deepEqual(await resize({ diskSizeMB: diskSizeMB + 1, allowRestart: true }), [409, 'sandbox_not_running'])
})
