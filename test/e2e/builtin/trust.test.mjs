// Checks the clients that the minimal base lacks. The rule names a missing secret, so the egress filter responds itself.
import { Sandbox, Secret, Template } from 'e2b'
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { removeTemplates, unique, using } from '../sdk/support.mjs'

const rules = { 'a.test': [{ transform: { headers: { Key: Secret.fill('missing') } } }] }
const network = { allowOut: ['a.test'], denyOut: ['0.0.0.0/0'], dnsServers: [], rules }

test('Node.js and httpx trust the egress filter without set-up', async (t) => {
  const template = unique('clients')
  t.after(() => removeTemplates(template))
  await Template.build(Template().fromTemplate('base').aptInstall(['python3-httpx', 'python3-h2'], { noInstallRecommends: true }), template)
  await using(Sandbox.create(template, { network }), async (s) => {
    await s.commands.run('echo 192.0.2.1 a.test >> /etc/hosts', { user: 'root' })
    for (const command of [
      `node -e 'fetch("https://a.test").then((r) => r.text()).then(console.log)'`,
      `python3 -c 'import httpx; print(httpx.get("https://a.test").text)'`,
      `python3 -c 'import httpx; print(httpx.Client(http2=True).get("https://a.test").text)'`,
    ]) {
      assert.match((await s.commands.run(command)).stdout, /secret "missing" does not exist/, command)
    }
  })
})
