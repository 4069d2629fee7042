// Tests the code interpreter package on an ordinary template. ../builtin has the tests of its own template.
import { Sandbox } from '@e2b/code-interpreter'
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { eventually, port, proxy, using } from './support.mjs'

const interpreter = `
import json
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(204); self.end_headers()
    def do_POST(self):
        code = json.loads(self.rfile.read(int(self.headers['Content-Length'])))['code']
        self.send_response(200); self.end_headers()
        for line in ({'type': 'stdout', 'text': 'runs', 'timestamp': '0'}, {'type': 'result', 'text': str(eval(code)), 'is_main_result': True}):
            self.wfile.write((json.dumps(line) + '\\n').encode())
ThreadingHTTPServer(('127.0.0.1', 49999), Handler).serve_forever()`

test('runCode reaches a server of the user on the port of the interpreter', async () => {
  await using(Sandbox.create('base'), async (s) => {
    await s.files.write('interpreter.py', interpreter)
    await s.commands.run('python3 interpreter.py', { background: true })
    await eventually(async () => (await port(s, 49999)).status === 204, 'the interpreter')
    const ended = await s.runCode('6 * 7')
    assert.equal(ended.text, '42')
    assert.deepEqual(ended.logs.stdout, ['runs'])
  })
})

test('runCode uses the kernels that a template has, names the missing ones, and needs the token', async () => {
  await using(Sandbox.create('base', { envs: { WHO: 'sandbox' } }), async (s) => {
    assert.deepEqual((await s.runCode('echo $WHO', { language: 'bash' })).logs, { stdout: ['sandbox\n'], stderr: [] })
    assert.match((await s.runCode('1')).error.value, /pip install ipykernel/)
    assert.match((await s.runCode('1', { language: 'r' })).error.value, /r-cran-irkernel/)
    const anonymous = await fetch(`${proxy}/sandbox/${s.sandboxId}/49999/execute`, { method: 'POST', body: '{"code": "id", "language": "bash"}' })
    assert.equal(anonymous.status, 401)
  })
})
