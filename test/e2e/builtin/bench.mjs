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

// The warm-up must not rehearse any of these.
const cells = {
  primes: 'sum(all(n % d for d in range(2, n)) for n in range(2, 500))',
  words: 'import collections, re\ncollections.Counter(re.findall(r"\\w+", "to be or not to be")).most_common(2)',
  json: 'import json, pathlib\np = pathlib.Path("a.json")\np.write_text(json.dumps({"a": [1, 2]}))\njson.loads(p.read_text())',
  sqlite: 'import sqlite3\nsqlite3.connect(":memory:").execute("select 6 * 7").fetchall()',
  solve: 'import numpy as np\nnp.linalg.solve([[3, 1], [1, 2]], [9, 8])',
  rolling: 'import pandas as pd\npd.Series(range(60), pd.date_range("2025-01-01", periods=60)).rolling("7D").median().tail()',
  ttest: 'from scipy import stats\nstats.ttest_ind([1, 2, 3], [2, 4, 7]).pvalue',
  regression: 'from sklearn.linear_model import LinearRegression\nLinearRegression().fit([[1], [2]], [3, 5]).coef_',
  pie: 'import matplotlib.pyplot as plt\nplt.pie([5, 3, 2], labels=list("abc"));',
  heatmap: 'import seaborn as sns\nsns.heatmap([[1, 2], [3, 4]], annot=True);',
}
const firstUses = [
  ['base', 'base', (s) => s.commands.run('true')],
  ...Object.entries(cells).map(([name, code]) => [name, 'code-interpreter-v1', (s) => cell(s, code)]),
]
for (let round = 0; round < 7; round++) {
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
