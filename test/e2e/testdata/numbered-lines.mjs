// Usage: numbered-lines.mjs DIRECTORY SANDBOXES COMMANDS
//
// Runs commands that print numbered lines. It creates DIRECTORY/started, and checks their results once DIRECTORY/stop exists.
import assert from 'node:assert/strict'
import { existsSync, writeFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { CommandExitError, Sandbox } from 'e2b'

const [directory, sandboxCount, commandCount] = process.argv.slice(2)
const numbered = count => Array.from({ length: count }, (_, i) => `${i + 1}\n`).join('')
const stopped = () => existsSync(`${directory}/stop`)

/** Returns the number of lines of a command that runs until the end. */
async function finish(sandbox, handle, code) {
  const result = await handle.wait().catch(error => error)
  if (!(result instanceof CommandExitError)) throw result
  assert.equal(result.exitCode, code)
  assert.ok(result.stdout === numbered(Number(result.stderr)), `command ${code} has wrong lines`)
  assert.equal(await sandbox.files.read(`starts${code}`), '\n')
  return Number(result.stderr)
}

/** Starts short commands and types into a terminal until the end, and returns how often. */
async function interact(sandbox) {
  const terminal = await sandbox.pty.create({ cols: 80, rows: 24, timeoutMs: 0, onData: () => undefined })
  const type = text => sandbox.pty.sendInput(terminal.pid, Buffer.from(text))
  let count = 0
  while (!stopped()) {
    count++
    assert.equal((await sandbox.commands.run(`echo ${count} >>short; cat short`)).stdout, numbered(count))
    await type(`echo ${count} >>typed\n`)
    await sleep(100)
  }
  await type('exit\n')
  await terminal.wait()
  assert.equal(await sandbox.files.read('typed'), numbered(count))
  return count
}

const sandboxes = await Promise.all(Array.from({ length: Number(sandboxCount) }, () => Sandbox.create({ timeoutMs: 900_000 })))
const running = []
for (let code = 1; code <= Number(commandCount); code++) {
  const sandbox = sandboxes[code % sandboxes.length]
  const script = `echo >>starts${code}; n=0; until [ -e stop ]; do echo $((++n)); read -t 0.2; done; echo $n >&2; exit ${code}`
  running.push(finish(sandbox, await sandbox.commands.run(script, { background: true, stdin: true, timeoutMs: 0 }), code))
}
writeFileSync(`${directory}/started`, '')
const short = await Promise.all(sandboxes.slice(0, 2).map(interact))
await Promise.all(sandboxes.map(sandbox => sandbox.files.write('stop', '')))
const sum = counts => counts.reduce((a, b) => a + b)
process.stdout.write(
  `${running.length} commands with ${sum(await Promise.all(running))} lines, and ${sum(short)} short commands\n`,
)
