import { Sandbox } from '@e2b/code-interpreter'
import { Template } from 'e2b'
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { eventually, removeTemplates, unique, using } from '../sdk/support.mjs'

const interpreterTest = (name, fn, opts) => test(name, () => using(Sandbox.create({ timeoutMs: 900_000, ...opts }), fn))

/** Runs a cell that must succeed, and returns its value or else its output. */
async function value(s, code, opts) {
  const cell = await s.runCode(code, { timeoutMs: 180_000, ...opts })
  assert.equal(cell.error, undefined, `${code}: ${JSON.stringify(cell.error)}`)
  return cell.text ?? cell.logs.stdout.join('')
}

interpreterTest('Python returns output, values, data, images and errors', async (s) => {
  const first = await s.runCode('import sys\nprint("a", 1)\nprint("b", file=sys.stderr)\nlist(range(2000))')
  assert.deepEqual([first.executionCount, first.logs, first.results[0].json.length], [1, { stdout: ['a 1\n'], stderr: ['b\n'] }, 2000])
  const frame = await s.runCode('import pandas as pd\npd.DataFrame({"n": [1.5, None], "at": pd.to_datetime(["2024-01-02", None])})')
  assert.deepEqual(frame.results[0].data, { n: [1.5, null], at: ['2024-01-02T00:00:00', null] })
  const images = await s.runCode('from PIL import Image\ni = Image.new("RGB", (2, 2))\ni.show()\ni.save("i.png")')
  assert.deepEqual(images.results.map((r) => r.png.slice(0, 5)), ['iVBOR', 'iVBOR'])
  assert.deepEqual((await s.runCode('display({"x/own": "y"}, raw=True)')).results[0].raw.extra, { 'x/own': 'y' })
  const { error } = await s.runCode('1 / 0')
  assert.equal(error.name, 'ZeroDivisionError')
  assert.doesNotMatch(error.traceback, /\x1b/)
  assert.equal(await value(s, 'import asyncio\nawait asyncio.sleep(0, "awaited")'), 'awaited')
  await assert.rejects(s.runCode('await asyncio.sleep(600)', { timeoutMs: 1000 }), /timed out/)
  assert.equal(await value(s, 'import os\n_ = os.system(f"echo {i.width}")'), '2\n')
  assert.equal(await value(s, 'import multiprocessing\ndef twice(n): return 2 * n\nmultiprocessing.Pool(1).map(twice, [2])'), '[4]')
  assert.match(await value(s, '!whoami; pwd'), /root\s+\/home\/user/)
  assert.match((await s.runCode('display({"text/html": "x" * (65 << 20)}, raw=True)')).logs.stderr[0], /more than 64 MiB/)
})

interpreterTest('large and irregular frames are displayed', async (s) => {
  const large = await s.runCode('import numpy, pandas as pd\npd.DataFrame(numpy.random.rand(1_000_000, 8))')
  assert.match(large.text, /1000000 rows x 8 columns/)
  assert.match(large.logs.stderr[0], /more than 1,000,000 values/)
  assert.deepEqual((await s.runCode('pd.DataFrame([[1, 2]], columns=["a", "a"])')).results[0].data, { a: [1], 'a.1': [2] })
})

test('pooled sandboxes are warmed up, which leaves no trace in their notebooks', () => {
  const drawn = new Set()
  const twoAreWarm = async (s) => {
    const ranCell = await s.commands.run('find /run/kernel-*/cell -newer /run/e2b/.E2B_SANDBOX_ID', { user: 'root' })
    assert.deepEqual((await s.runCode('[len(In), len(Out), _ or None, "pandas" in dir()]')).results[0].json, [2, 0, null, false])
    await value(s, '41')
    assert.equal(await value(s, '_ + 1, Out[2]'), '(42, 41)')
    if (ranCell.stdout) drawn.add(await value(s, 'import random; random.random()'))
    return drawn.size === 2
  }
  return eventually(() => using(Sandbox.create(), twoAreWarm), 'two warmed-up sandboxes with their own random numbers', 120_000)
})

interpreterTest('the preload succeeds, and leaves libraries mapped from their files and no writable code', async (s) => {
  assert.doesNotMatch(await s.files.read('/var/log/interpreter.log'), /Error/)
  const maps = await value(s, 'print(open("/proc/self/maps").read())')
  assert.doesNotMatch(maps, /rwxp.*heap/)
  assert.match(maps, /libz\.so/)
  assert.equal(await value(s, 'import zlib\nzlib.decompress(zlib.compress(b"a")).decode()'), 'a')
})

interpreterTest("R's start script does not overwrite variables", async (s) => {
  assert.equal(await value(s, 'cat(Sys.getenv("a"))', { language: 'r' }), 'mine')
}, { envs: { a: 'mine' } })

interpreterTest('the documented libraries are installed', async (s) => {
  assert.equal(await value(s, 'import scipy, sklearn, seaborn, openpyxl, requests, bs4, tabulate\n"imported"'), 'imported')
  await value(s, 'import aiohttp, cv2, docx, imageio, joblib, nltk, orjson, pytest, pytz, skimage, soundfile, sympy, xarray, xlrd')
  assert.ok((await s.runCode('import plotly.express as px\npx.bar(y=[1]).show()', { timeoutMs: 180_000 })).results.length)
})

interpreterTest('code for current versions runs', async (s) => {
  await value(s, 'import pandas as pd, seaborn as sns\npd.date_range("2025-01-01", periods=2, freq="ME").to_frame().map(str)')
  assert.equal(await value(s, 'pd.to_datetime(["2025-01-01", "2 Feb 2025"], format="mixed", errors="coerce")[1].month'), '2')
  await value(s, 'sns.barplot(x=["a"], y=[1], hue=["a"], legend=False);')
  assert.equal(await value(s, '[2, 1].toSorted() + typeof require("util").styleText', { language: 'js' }), '1,2function')
})

interpreterTest('output arrives while the cell runs', async (s) => {
  const code = 'import os, time\nprint("waiting")\nwhile not os.path.exists("seen"): time.sleep(0.02)\n"released"'
  assert.equal(await value(s, code, { onStdout: () => s.files.write('seen', '') }), 'released')
})

interpreterTest('figures have chart data', async (s) => {
  const chart = async (code) => {
    const cell = await s.runCode(`import matplotlib.pyplot as plt, pandas as pd\n${code}\nplt.show()`)
    assert.deepEqual([cell.error, cell.logs.stderr, cell.results.length], [undefined, [], 1])
    assert.ok(cell.results[0].png)
    return cell.results[0].chart
  }
  const line = await chart('plt.plot([1, 2], [3, 4]); plt.xlabel("Time [s]"); plt.savefig("f.png")')
  assert.deepEqual([line.type, line.x_unit, line.elements], ['line', 's', [{ label: 'Line 0', points: [[1, 3], [2, 4]] }]])
  for (const bars of ['plt.bar(["a", "b"], [5, 5])', 'plt.barh(["a", "b"], [5, 5])', 'pd.Series({"a": 5, "b": 5}).plot.bar()']) {
    assert.deepEqual((await chart(bars)).elements.map((e) => [e.label, e.value]), [['a', 5], ['b', 5]], bars)
  }
  assert.match((await chart('pd.Series([1, 2, 3], pd.date_range("2024-03-01", periods=3)).plot()')).elements[0].points[1][0], /^2024-03-02T/)
  assert.equal((await chart('plt.title("雨 あ 비")')).title, '雨 あ 비') // without a warning about missing glyphs
  assert.deepEqual((await chart('plt.pie([3, 1])')).elements.map((e) => e.angle), [270, 90])
  for (const option of ['vert=True', 'vert=False', 'patch_artist=True', 'notch=True', 'showmeans=True']) {
    assert.deepEqual((await chart(`plt.boxplot([1, 2, 3, 4, 50], tick_labels=["x"], ${option})`)).elements, [
      { label: 'x', min: 1, first_quartile: 2, median: 3, third_quartile: 4, max: 4, outliers: [50] },
    ])
  }
  assert.deepEqual((await chart('_, (a, b) = plt.subplots(2); a.scatter([1], [2]); b.imshow([[1]])')).elements.map((c) => c.type), ['scatter', 'unknown'])
})

const node = { set: 'const n = 41', get: 'n + 1', variable: 'void process.stdout.write(process.env.V)', fail: 'throw new Error("no")', hang: 'for (;;);' }
const languages = {
  python: { set: 'n = 41', get: 'n + 1', variable: 'import os; print(os.environ["V"], end="")', fail: 'raise ValueError()', hang: 'while True: pass' },
  javascript: node,
  typescript: { ...node, set: 'const n: number = 41', hang: 'await new Promise<void>(() => {})' },
  bash: { set: 'declare n=41', get: 'echo $((n + 1))', variable: 'printf %s "$V"', fail: 'false', hang: 'f() { sleep 600; n=0; }; f; n=0' },
  r: { set: 'n <- 41', get: 'cat(n + 1)', variable: 'cat(Sys.getenv("V"))', fail: 'stop("no")', hang: 'Sys.sleep(600)' },
  java: { set: 'int n = 41;', get: 'n + 1', variable: 'System.out.print(System.getProperty("V"))', fail: 'n / 0', hang: 'Thread.sleep(600000)' },
}
for (const [language, code] of Object.entries(languages)) {
  interpreterTest(`${language} has variables, and retains its state after an error, a timeout and a pause`, async (s) => {
    const envs = { V: `'"\\ $(x)\nü` }
    await value(s, code.set, { language })
    assert.equal(await value(s, code.variable, { language, envs }), envs.V)
    assert.ok((await s.runCode(code.fail, { language })).error)
    await assert.rejects(s.runCode(code.hang, { language, envs, timeoutMs: 2000 }), /timed out/)
    assert.equal(await value(s, code.variable, { language }), 'of the sandbox')
    await s.pause()
    await s.connect()
    assert.equal((await value(s, code.get, { language })).trim(), '42')
  }, { envs: { V: 'of the sandbox' } })
}

interpreterTest("Java's println yields its text and its newline, as on E2B", async (s) => {
  assert.deepEqual((await s.runCode('System.out.println("a")', { language: 'java' })).logs.stdout, ['a', '\n'])
})

interpreterTest('JavaScript and TypeScript import, await and redeclare', async (s) => {
  await s.files.write('own.mjs', 'export default 2')
  for (const language of ['js', 'ts']) {
    await value(s, 'import two from "./own.mjs"\nimport { sep as slash } from "path"\nexport const x = 1', { language })
    assert.equal(await value(s, 'const x = (await import("os")).EOL.length\nslash + (two + x)', { language }), '/3')
  }
})

interpreterTest('contexts are separate, and a restart retains the directory', async (s) => {
  const context = await s.createCodeContext({ cwd: '/tmp' })
  assert.deepEqual((await s.listCodeContexts()).map((c) => c.language), ['python', 'javascript', 'python'])
  await value(s, 'x = 1', { context })
  assert.equal((await s.runCode('x')).error.name, 'NameError')
  await s.restartCodeContext(context)
  assert.equal(await value(s, 'import os\nos.getcwd(), "x" in dir()', { context }), "('/tmp', False)")
  await s.removeCodeContext(context)
  await assert.rejects(s.runCode('1', { context }), /does not exist/)
  await s.commands.run('python3 -m ipykernel install --name own', { user: 'root' })
  assert.equal(await value(s, '6 * 7', { language: 'own' }), '42')
})

interpreterTest('sandboxes and forks draw their own random numbers, unless the user seeded them', async (s) => {
  const draw = async (box) => [
    ...(await box.runCode('import random, numpy, ssl, tempfile\n[random.random(), numpy.random.rand(), tempfile.mktemp(), ssl.RAND_bytes(8).hex()]')).results[0].json,
    await value(box, 'Math.random()', { language: 'js' }),
    await value(box, 'echo $RANDOM$RANDOM$RANDOM', { language: 'bash' }),
    await value(box, 'cat(runif(2))', { language: 'r' }),
    await value(box, 'Math.random()', { language: 'java' }),
  ]
  const equalDraws = async (other) => {
    const [ours, theirs] = [await draw(s), await draw(other)]
    return ours.flatMap((drawn, i) => (drawn === theirs[i] ? [i] : []))
  }
  assert.deepEqual(await using(Sandbox.create(), equalDraws), [])
  assert.deepEqual(await using((await s.fork())[0], equalDraws), [])
  await value(s, 'set.seed(1)', { language: 'r' })
  await value(s, 'random.seed(1); kept = 7')
  await using((await s.fork())[0], async (fork) => {
    assert.deepEqual(await equalDraws(fork), [0, 6])
    assert.equal(await value(fork, 'kept'), '7')
  })
})

interpreterTest('pager output is a result', async (s) => {
  assert.match((await s.runCode('len?')).results[0].text, /number of items/)
  assert.match((await s.runCode('%prun sum(range(9))')).results[0].text, /function calls/)
})

interpreterTest('the caps of error bars are not series', async (s) => {
  const cell = await s.runCode('import matplotlib.pyplot as plt\nplt.errorbar([1, 2], [3, 4], yerr=0.5, capsize=3);')
  assert.deepEqual(cell.results[0].chart.elements.map((e) => e.points), [[[1, 3], [2, 4]]])
})

interpreterTest('a pandas time series has its local times, without a time zone', async (s) => {
  const cell = await s.runCode('import pandas as pd\npd.Series([1, 2], pd.date_range("2024-03-01 09:00", periods=2, freq="h", tz="Asia/Tokyo")).plot();')
  assert.deepEqual(cell.results[0].chart.elements[0].points, [['2024-03-01T09:00:00', 1], ['2024-03-01T10:00:00', 2]])
})

interpreterTest('images of every mode are displayed', async (s) => {
  for (const mode of ['CMYK', 'F', 'I', 'I;16', 'LAB', 'YCbCr']) {
    const cell = await s.runCode(`from PIL import Image\ni = Image.new("${mode}", (2, 2))\ni.save("i.tiff")\ni.show()\ni`)
    assert.deepEqual([cell.error, cell.logs.stderr, cell.results.map((r) => r.png?.slice(0, 5))], [undefined, [], ['iVBOR', 'iVBOR', 'iVBOR']], mode)
  }
})

interpreterTest('a running cell continues in the parent of a fork, and is interrupted in the fork and by a pause', async (s) => {
  const code = 'import os, time\nstep = "waiting"\nprint(step)\nwhile not os.path.exists("go"): time.sleep(0.02)\nos.remove("go")\nstep = "done"'
  const start = () => new Promise((started) => {
    const cell = s.runCode(code, { timeoutMs: 180_000, onStdout: () => started({ cell }) }).catch((error) => ({ error }))
  })
  const forked = await start()
  assert.equal(await using((await s.fork())[0], (fork) => value(fork, 'step')), 'waiting')
  await s.files.write('go', '')
  assert.equal((await forked.cell).error, undefined)
  assert.equal(await value(s, 'step'), 'done')
  const paused = await start()
  await s.pause()
  assert.ok((await paused.cell).error)
  await s.connect()
  assert.equal(await value(s, 'step'), 'waiting')
})

interpreterTest('a cell that Python cannot parse is an error, and the kernel retains its state', async (s) => {
  await value(s, 'kept = 7')
  for (const code of ['print(1)\0', `${'1+'.repeat(50_000)}1`]) {
    assert.match((await s.runCode(code)).error.name, /^(Value|Syntax|Recursion|Memory)Error$/)
    assert.equal(await value(s, 'kept'), '7')
  }
})

interpreterTest("seaborn's hues are series, and a 3D plot has no data", async (s) => {
  await value(s, 'import matplotlib.pyplot as plt, seaborn as sns\nd = {"k": [1, 1, 2, 2], "h": list("xyxy"), "v": [1, 2, 3, 4]}')
  for (const plot of ['scatterplot', 'lineplot']) {
    const { chart } = (await s.runCode(`sns.${plot}(data=d, x="k", y="v", hue="h");`)).results[0]
    assert.deepEqual(chart.elements, [{ label: 'x', points: [[1, 1], [2, 3]] }, { label: 'y', points: [[1, 2], [2, 4]] }], plot)
  }
  const bars = (await s.runCode('sns.barplot(data=d, x="k", y="v", hue="h");')).results[0].chart
  assert.deepEqual(bars.elements.map((e) => e.group + e.value), ['x1', 'x3', 'y2', 'y4'])
  const { chart } = (await s.runCode('plt.figure().add_subplot(projection="3d").scatter([1, 2], [3, 4], [5, 6]);')).results[0]
  assert.deepEqual([chart.type, chart.elements], ['unknown', []])
})

interpreterTest('an import is a const, and a missing export is an error', async (s) => {
  await s.files.write('late.cjs', 'module.exports = Object.fromEntries([["late", 3]])')
  for (const language of ['js', 'ts']) {
    for (const code of ['import fs from "fs"', 'const fs = require("fs")', 'import fs from "node:fs"']) await value(s, code, { language })
    assert.equal(await value(s, 'import { late } from "./late.cjs"\nlate', { language }), '3')
  }
  assert.match((await s.runCode('import { nothing } from "fs"', { language: 'js' })).error.value, /fs.*nothing/)
  await value(s, 'import { PathLike } from "fs"\nconst p: PathLike = "a"', { language: 'ts' })
})

interpreterTest('JavaScript and TypeScript tracebacks have the lines of their cells', async (s) => {
  for (const [language, third] of [['js', '// three'], ['ts', 'interface Q {}']]) {
    await value(s, `import { sep,\n  join } from "path"\n${third}\nfunction fail() { throw new Error(sep) }`, { language })
    const { traceback } = (await s.runCode(`\n\n${third}\n\n\nfail()`, { language })).error
    assert.deepEqual([...traceback.matchAll(/:(\d+):\d+/g)].map((m) => m[1]), ['4', '6'], traceback)
  }
})

interpreterTest('a styled DataFrame is HTML', async (s) => {
  assert.match((await s.runCode('import pandas as pd\npd.DataFrame({"a": [1]}).style.highlight_max()')).results[0].html, /yellow/)
})

interpreterTest('a number has the formats that the user registers', async (s) => {
  await value(s, 'get_ipython().display_formatter.formatters["text/html"].for_type(int, lambda n: f"<b>{n}</b>");')
  const [{ text, html }] = (await s.runCode('1 + 1')).results
  assert.deepEqual([text, html], ['2', '<b>2</b>'])
})

interpreterTest('a fork reseeds a reloaded module', async (s) => {
  await value(s, 'import importlib, random\n_ = importlib.reload(random)')
  await using((await s.fork())[0], async (fork) => assert.notEqual(await value(fork, 'random.random()'), await value(s, 'random.random()')))
})

interpreterTest('a kernel that dies gives the reason and restarts', async (s) => {
  assert.match((await s.runCode('import os; os._exit(3)')).error.value, /exit status 3/)
  assert.match((await s.runCode('all = []\nwhile True: all.append(b"x" * (32 << 20))', { timeoutMs: 180_000 })).error.value, /out of memory/)
  await value(s, 'import signal, time')
  await assert.rejects(s.runCode('signal.signal(signal.SIGINT, signal.SIG_IGN); time.sleep(600)', { timeoutMs: 2000 }))
  assert.match((await s.runCode('1')).logs.stderr[0], /lost its state.*ignored the interrupt/)
  await s.commands.run('pkill -9 -f "[g]uest interpreter"', { user: 'root' })
  await eventually(() => s.listCodeContexts().catch(() => false), 'a new interpreter')
  assert.equal(await value(s, '6 * 7'), '42')
})

test('derived templates run code with the inherited start command and with their own', async (t) => {
  for (const finish of [(template) => template, (template) => template.setStartCmd('true', 'true')]) {
    const name = unique('derived')
    t.after(() => removeTemplates(name))
    await Template.build(finish(Template().fromTemplate('code-interpreter-v1').setEnvs({ V: name })), name)
    assert.equal(await using(Sandbox.create(name), (s) => value(s, 'import os; os.environ["V"]')), name)
  }
})
