// Measures the code interpreter beside base, alternating between them. It needs the variables of `cloister env`.
import { Sandbox } from '@e2b/code-interpreter'
import { setTimeout as sleep } from 'node:timers/promises'
import { using } from '../sdk/support.mjs'

const refillMs = 2000 // until the pool has replaced a sandbox and warmed it up
const samples = {}
const record = (name, since) => (samples[name] ??= []).push(performance.now() - since)

async function cell(s, code) {
  const { error } = await s.runCode(code)
  if (error) throw new Error(error.value)
}

// The template's working set covers the first two cells. It has no Series.max, sort_values or describe.
const sum = 'import pandas as pd\npd.DataFrame({"a": [1, 2]}).a.sum()'
const table = 'import io, pandas as pd\npd.read_csv(io.StringIO("k,v\\na,1\\nb,2\\na,3")).groupby("k").mean()'
const max = 'import pandas as pd\npd.Series([1, 2]).max()'
const other = 'import pandas as pd\npd.DataFrame({"a": [2, 1]}).sort_values("a").describe()'
const firstUses = [
  ['base', 'base', (s) => s.commands.run('true')],
  ['sum', 'code-interpreter-v1', (s) => cell(s, sum)],
  ['table', 'code-interpreter-v1', (s) => cell(s, table)],
  ['max', 'code-interpreter-v1', (s) => cell(s, max)],
  ['other', 'code-interpreter-v1', (s) => cell(s, other)],
]
for (let round = 0; round < 21; round++) {
  for (const [name, template, use] of firstUses) {
    await sleep(refillMs)
    const start = performance.now()
    await using(Sandbox.create(template), (s) => use(s).then(() => record(`${name}-first-ms`, start)))
  }
}
await using(Sandbox.create(), async (s) => {
  await sleep(2 * refillMs)
  for (let i = 0; i < 201; i++) {
    const start = performance.now()
    await cell(s, '1+1')
    record('cell-ms', start)
  }
})
console.log(JSON.stringify(Object.fromEntries(Object.entries(samples).map(([name, all]) => [name, all.sort((a, b) => a - b)[all.length >> 1]]))))
