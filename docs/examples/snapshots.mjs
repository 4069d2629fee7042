// Forks a sandbox three times, takes a snapshot, then pauses and resumes the sandbox.
//
//   npm install e2b
//   eval "$(sudo cloister env)"
//   node snapshots.mjs
import { Sandbox } from 'e2b'

const sandbox = await Sandbox.create({ timeoutMs: 10 * 60_000 })
try {
  await sandbox.files.write('/home/user/state', 'prepared')

  // Each fork starts with the files, memory and processes of the original.
  const forks = await sandbox.fork({ count: 3, timeoutMs: 60_000 })
  const results = await Promise.all(forks.map(async (copy, i) => {
    if (copy instanceof Error) throw copy // forks succeed or fail independently
    try {
      const run = await copy.commands.run(`echo "$(cat /home/user/state), fork ${i}"`)
      return run.stdout.trim()
    } finally {
      await copy.kill()
    }
  }))
  console.log(results)

  // A snapshot serves as a template for new sandboxes. The original continues to run.
  const snapshot = await sandbox.createSnapshot()
  await sandbox.files.write('/home/user/state', 'changed')
  const earlier = await Sandbox.create(snapshot.snapshotId)
  console.log('in the snapshot:', await earlier.files.read('/home/user/state'))
  await earlier.kill()
  await Sandbox.deleteSnapshot(snapshot.snapshotId)

  // A paused sandbox uses only disk space. Connecting resumes it.
  await sandbox.pause()
  const resumed = await Sandbox.connect(sandbox.sandboxId)
  console.log('after the pause:', await resumed.files.read('/home/user/state'))
} finally {
  await sandbox.kill()
}
