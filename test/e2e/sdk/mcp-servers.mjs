// Tests the mcp option on a template with the gateway. Git maps github.com to repositories inside the sandbox.
import { Sandbox, Template } from 'e2b'
import assert from 'node:assert/strict'
import { proxy, removeTemplates, unique, using } from './support.mjs'

const server = `
import json, os, sys
print("a banner", flush=True)
for line in sys.stdin:
    m = json.loads(line)
    if "crash" in line: sys.exit()
    result = {"capabilities": {"tools": {}}, "tools": [{"name": "greet"}], "content": [{"text": open("installed").read() + os.environ["WHO"]}]}
    if "id" in m: print(json.dumps({"id": m["id"], "result": result}), flush=True)`

const repositories = `git config --system url.file:///srv/.insteadOf https://github.com/ && git init -q /srv/lab/a && cd /srv/lab/a &&
echo '${server}' >server.py && git add . && git -c user.name=t -c user.email=t@example.test commit -qm server && cp -r . ../b &&
mcp-gateway pull github/lab/a && rm -r /srv/lab/a`

export async function testGateway(t, template, installSeconds = 0) {
  const name = unique('mcp')
  t.after(() => removeTemplates(name))
  await Template.build(template.runCmd(repositories, { user: 'root' }), name)
  const create = (mcp) => Sandbox.create(name, { mcp, allowInternetAccess: false })
  const entry = (WHO) => ({ installCmd: `sleep ${installSeconds / 2}; printf "hello " >installed`, runCmd: 'python3 server.py', envs: { WHO } })
  const pythonEntry = ({ installCmd, runCmd, envs }) => ({ install_cmd: installCmd, run_cmd: runCmd, envs })
  await using(create({ 'github/lab/a': entry('a'), 'github/lab/b': pythonEntry(entry('b')) }), async (s) => {
    const token = await (await Sandbox.connect(s.sandboxId)).getMcpToken()
    const headers = { Authorization: `Bearer ${token}` }
    const rpc = async (method, params) =>
      (await fetch(`${proxy}/sandbox/${s.sandboxId}/50005/mcp`, { method: 'POST', headers, body: JSON.stringify({ jsonrpc: '2.0', id: 1, method, params }) })).json()
    assert.deepEqual((await rpc('tools/list')).result.tools, ['greet', 'lab_b_greet'].map((name) => ({ name, inputSchema: { type: 'object' } })))
    assert.match((await rpc('tools/call', { name: 'greet', arguments: { crash: true } })).error.message, /exited/)
    assert.equal((await rpc('tools/call', { name: 'greet' })).result.content[0].text, 'hello a')
    assert.equal((await rpc('tools/call', { name: 'lab_b_greet' })).result.content[0].text, 'hello b')
    assert.equal(await using((await s.fork())[0], (fork) => fork.getMcpToken()), token)
  })
  await assert.rejects(create({ duckduckgo: {} }), /"duckduckgo".*catalog.*github\/OWNER\/REPO/)
  await assert.rejects(create({ 'github/lab/a': { runCmd: 'no-such-program' } }), /no-such-program: command not found/)
}
