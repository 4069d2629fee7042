// Makes the calls of slime's E2B adapter, in their order. The suite frameworks runs the other adapters themselves.

import assert from 'node:assert/strict'
import { test } from 'node:test'
import { Sandbox } from 'e2b'
import { eventually, using } from './support.mjs'

const image = `${process.env.E2E_REGISTRY}/task:latest`
const root = { user: 'root' }

test('slime: metadata selects the image and the size', () =>
  using(
    Sandbox.create({ timeoutMs: 3600_000, metadata: { 'cloister.dev/image': image, 'cloister.dev/size': 'xs' } }),
    async s => {
      const { name, cpuCount, memoryMB } = await s.getInfo()
      assert.deepEqual([name, cpuCount, memoryMB], [`docker://${image}`, 1, 1024])
      await s.files.write('/tmp/patch', new Blob(['diff']), { ...root, gzip: false, useOctetStream: true })
      await s.files.write('/tmp/job.sh', 'cat /tmp/patch; echo $? >/tmp/done', root)
      await s.commands.run('setsid bash /tmp/job.sh </dev/null >/tmp/out 2>&1 &', root)
      assert.equal(
        await eventually(async () => (await s.commands.run('cat /tmp/done', root).catch(e => e)).stdout, 'the exit code'),
        '0\n',
      )
      assert.equal(await s.files.read('/tmp/out', root), 'diff')
    },
  ))
