// Does what evaluation harnesses do, on a template whose services come from Debian's packages.
import { Sandbox, Template } from 'e2b'
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { cloister, eventually, removeTemplates, unique, using } from '../sdk/support.mjs'

const day = 24 * 3600_000
const root = { user: 'root', timeoutMs: 0 }
const compose = `
services:
  web: { image: tiny, command: /bin/busybox httpd -f -h /, stop_signal: SIGKILL }
  check: { image: tiny, depends_on: [web], command: /bin/busybox sh -c "until /bin/busybox nslookup -type=a web. >/dev/null; do :; done; /bin/busybox cat /answer" }`

test('concurrent trials build their tasks and run them', async (t) => {
  const [environment, ...tasks] = ['environment', 'first', 'second'].map(unique)
  t.after(() => removeTemplates(environment, ...tasks))
  const packages = ['docker.io', 'docker-compose', 'postgresql', 'redis-server', 'nginx-light', 'busybox-static']
  const log = []
  await Template.build(Template().fromTemplate('base').aptInstall(packages, { noInstallRecommends: true }), environment, { onBuildLogs: (entry) => log.push(entry.message) })
  for (const name of ['docker', 'nginx', 'postgresql', 'redis-server']) assert.ok(log.some((line) => line.includes(`service ${name} was started`)), log.slice(-40).join('\n'))

  const trial = async (task) => {
    if (!(await Template.aliasExists(task))) await Template.build(Template().fromTemplate(environment).setEnvs({ TASK: task }), task)
    await using(Sandbox.create(task, { timeoutMs: day }), async (s) => {
      const run = async (command) => (await (await s.commands.run(command, { ...root, background: true })).wait()).stdout.trim()
      const { startedAt, endAt } = await s.getInfo()
      assert.equal(Math.round((endAt - startedAt) / 3600_000), 24)
      assert.equal(await run('redis-cli ping; sudo -iu postgres psql -Atc "select 42"; curl -so /dev/null -w "%{http_code}" localhost'), 'PONG\n42\n200')

      const download = 'rm -f *.deb; apt-get download -o Acquire::Retries=0 -o Acquire::http::Timeout=20 hello'
      await run(download)
      await s.updateNetwork({ allowInternetAccess: false })
      await assert.rejects(run(download), { exitCode: 100 })

      await s.files.write('compose.yaml', compose, { user: 'root' })
      await run('echo $TASK >/answer; tar -cC / answer bin/busybox | docker import - tiny')
      assert.equal(await run('timeout 200 docker-compose run -T check'), task)
    })
  }
  await Promise.all([tasks[0], tasks[0], tasks[1]].map(trial))

  await using(Sandbox.create(environment), async (s) => {
    await cloister('sandbox', 'restart', s.sandboxId)
    const check = 'docker ps && redis-cli ping && sudo -iu postgres psql -c "select 1" && curl -sf localhost'
    await eventually(() => s.commands.run(check, root).catch(() => false), 'the services after a restart', 120_000)
  })
})
