// Measures the code interpreter beside base, alternating between them. It needs the variables of `cloister env`.
import { Sandbox } from '@e2b/code-interpreter'
import { setTimeout as sleep } from 'node:timers/promises'
import { using } from '../sdk/support.mjs'

const samples = {}
const record = (name, since) => (samples[name] ??= []).push(performance.now() - since)

async function cell(s, code) {
  const { error } = await s.runCode(code)
  if (error) throw new Error(error.value)
}

const firstUse = {
  base: (s) => s.commands.run('true'),
  'code-interpreter-v1': (s) => cell(s, 'import pandas as pd\npd.DataFrame({"a": [1, 2]}).a.sum()'),
}
for (let round = 0; round < 21; round++) {
  for (const [template, use] of Object.entries(firstUse)) {
    await sleep(template === 'base' ? 1500 : 500) // the pool of the other template refills and warms up
    const start = performance.now()
    await using(Sandbox.create(template), (s) => use(s).then(() => record(`${template}-first-ms`, start)))
  }
}
await using(Sandbox.create(), async (s) => {
  for (let i = 0; i < 201; i++) {
    const start = performance.now()
    await cell(s, '1+1')
    record('cell-ms', start)
  }
})
console.log(JSON.stringify(Object.fromEntries(Object.entries(samples).map(([name, all]) => [name, all.sort((a, b) => a - b)[all.length >> 1]]))))
