// No request leaves the host: the rule names a missing secret, so the egress filter responds itself.
// internal/node/egress and test/hosts/matrix test the injection, in closed networks.
import { Sandbox, Secret, Template } from 'e2b'
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { call, eventually, sandboxTest } from './support.mjs'

const rules = { 'a.test': [{ transform: { headers: { Key: Secret.fill('missing') } } }] }
const network = { allowOut: ['a.test'], denyOut: ['0.0.0.0/0'], dnsServers: [], rules }
const addHost = (s) => s.commands.run('echo 192.0.2.1 a.test >> /etc/hosts', { user: 'root' })

// Loads its roots first, with the strict checks of Python 3.13.
const client = `
import http.client, os, ssl, time
context = ssl.create_default_context()
context.verify_flags |= ssl.VERIFY_X509_STRICT
open("/tmp/loaded", "w")
while not os.path.exists("/tmp/go"): time.sleep(0.1)
c = http.client.HTTPSConnection("a.test", context=context)
c.request("GET", "/")
print(c.getresponse().status)`

test('secrets are created, rotated, listed and deleted', async () => {
  const created = await Secret.create('First', 'value', { metadata: { owner: 'ada' } })
  await Secret.create('second', 'value')
  await assert.rejects(Secret.create('first', 'value'), /already exists/)
  await Secret.update(created.secretId, 'other')
  const { name, version, metadata } = await Secret.getInfo('first')
  assert.deepEqual([name, version, metadata], ['first', 2, { owner: 'ada' }])
  const pages = []
  for (const list = Secret.list({ limit: 1 }); list.hasNext;) pages.push((await list.nextItems()).map((s) => s.name))
  assert.deepEqual(pages, [['first'], ['second']])
  assert.deepEqual([await Secret.destroy('first'), await Secret.destroy('second'), await Secret.exists('first')], [true, true, false])
})

sandboxTest('clients trust the egress filter without set-up', async (s) => {
  await s.updateNetwork(network)
  assert.deepEqual((await s.getInfo()).network.rules, rules)
  await addHost(s)
  const output = async (command) => (await s.commands.run(`${command} 2>&1 || true`)).stdout
  assert.match(await output('curl -sS https://a.test'), /secret "missing" does not exist/)
  assert.match(await output('git ls-remote https://a.test/repo'), /502/)
  assert.match(await output(`python3 -c 'from pip._vendor import requests; print(requests.get("https://a.test"))'`), /Response \[502\]/)
}, { iam: { tokens: { cloud: Secret.iamToken({ audience: 'sts.test', tokenType: 'JWT-SVID' }) } } })

test("a template's start command trusts the egress filter", async () => {
  const template = Template().fromTemplate('base').setStartCmd(`python3 -c '${client}' > /tmp/out 2>&1`, 'test -e /tmp/loaded')
  const { templateId } = await Template.build(template, 'trusting')
  const s = await Sandbox.create(templateId, { network })
  try {
    await addHost(s)
    await s.files.write('/tmp/go', '')
    await eventually(async () => await s.files.read('/tmp/out') !== '', 'the response')
    assert.equal(await s.files.read('/tmp/out'), '502\n')
  } finally {
    await s.kill()
    await call(`/templates/${templateId}`, { method: 'DELETE' })
  }
})
