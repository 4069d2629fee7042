// The SDK client of test/kubernetes. Usage: node kubernetes.mjs start, or node kubernetes.mjs finish SANDBOX PID.
import assert from 'node:assert/strict'
import { Sandbox } from 'e2b'

const [step, id, pid] = process.argv.slice(2)
if (step === 'start') {
  const sandbox = await Sandbox.create({ timeoutMs: 3_600_000 })
  await sandbox.files.write('/tmp/note', 'kept')
  const command = await sandbox.commands.run('read -r word; echo "$word $(cat /tmp/note)"', { background: true, stdin: true, timeoutMs: 0 })
  await command.disconnect()
  console.log(sandbox.sandboxId, command.pid)
} else {
  const sandbox = await Sandbox.connect(id)
  const command = await sandbox.commands.connect(Number(pid))
  await sandbox.commands.sendStdin(command.pid, 'still\n')
  assert.equal((await command.wait()).stdout, 'still kept\n')
}
