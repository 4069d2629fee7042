// Runs a trial for each line of its input, and prints a line for each result. Both are JSON; see test/chaos/job_trial_test.go.
// It uses the SDK with its defaults, and repeats no call.
import { createHash, randomBytes } from 'node:crypto'
import { existsSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { CommandExitError, Sandbox, Template } from 'e2b'

class WrongResult extends Error {}

const context = mkdtempSync(join(tmpdir(), 'trials-'))
process.on('exit', () => rmSync(context, { recursive: true }))

function expect(what, got, want) {
  if (got !== want) throw new WrongResult(`${what}: got ${String(got).slice(0, 200)}, want ${String(want).slice(0, 200)}`)
}

const sha256 = data => createHash('sha256').update(data).digest('hex')
const numbered = count => Array.from({ length: count }, (_, i) => `${i + 1}\n`).join('')

/** Checks the image, the upload, the command's file, and the memory of the process that the command left. */
async function verify(sandbox, trial, input) {
  expect('result', await sandbox.files.read('result'), `${sha256(input)}  input\n`)
  const { stdout } = await sandbox.commands.run('cat /task /built starts; echo >ask; cat answer')
  expect('state', stdout, `${trial.image}\n${trial.template}\n\n${trial.number}\n`)
  expect('download', sha256(await sandbox.files.read('input', { format: 'bytes' })), sha256(input))
}

async function run(trial, result, sandboxes) {
  const options = { apiKey: trial.key }
  const step = (name, call) => {
    result.step = name
    return call()
  }
  if (!(await step('exists', () => Template.exists(trial.template, options)))) {
    const file = join(context, trial.template)
    if (!existsSync(file)) writeFileSync(file, `${trial.template}\n`)
    const template = Template({ fileContextPath: context })
      .fromImage(trial.image)
      .copy(trial.template, '/copied')
      .runCmd('cat /copied >/built', { user: 'root' })
    await step('build', () => Template.build(template, trial.template, options))
  }
  let sandbox = await step('create', () => Sandbox.create(trial.template, options))
  sandboxes.push(sandbox)
  const input = randomBytes(trial.bytes)
  await step('upload', () => sandbox.files.write('input', new Blob([input])))

  const script = `echo >>starts; sha256sum input >result; mkfifo ask answer
    (while read <ask; do echo ${trial.number} >answer; done) >/dev/null 2>&1 &
    exec 3<> <(:); for ((n = 1; n <= ${trial.lines}; n++)); do echo $n; read -t 0.2 -u 3; done; exit ${trial.exit_code}`
  const exit = await step('run', () => sandbox.commands.run(script)).catch(error => {
    if (error instanceof CommandExitError) return error
    throw error
  })
  expect('output', exit.stdout + exit.stderr, numbered(trial.lines))
  expect('exit code', exit.exitCode, trial.exit_code)
  await step('set timeout', () => sandbox.setTimeout(300_000))

  if (trial.extra === 'pause') {
    await step('pause', () => sandbox.pause())
    sandbox = await step('resume', () => Sandbox.connect(sandbox.sandboxId, options))
  } else if (trial.extra === 'fork') {
    const forks = await step('fork', () => sandbox.fork({ count: 2, timeoutMs: 300_000 }))
    sandboxes.push(...forks.filter(fork => !(fork instanceof Error)))
    for (const fork of forks) {
      if (fork instanceof Error) throw fork
      await step('verify a fork', () => verify(fork, trial, input))
    }
  }
  await step('verify', () => verify(sandbox, trial, input))
  for (const one of sandboxes) expect('kill', await step('kill', () => one.kill()), true)
}

async function report(trial) {
  const result = { number: trial.number }
  const sandboxes = []
  try {
    await run(trial, result, sandboxes)
  } catch (error) {
    result.error = [error, error.cause].filter(Boolean).join(': ')
    result.wrong = error instanceof WrongResult
    await Promise.allSettled(sandboxes.map(sandbox => sandbox.kill()))
  }
  process.stdout.write(`${JSON.stringify({ ...result, sandboxes: sandboxes.map(sandbox => sandbox.sandboxId) })}\n`)
}

const running = []
for await (const line of createInterface({ input: process.stdin })) running.push(report(JSON.parse(line)))
await Promise.all(running)
