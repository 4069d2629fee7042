import { Sandbox, Template } from 'e2b'
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { cloister, removeTemplates, unique, using } from './support.mjs'

const install = `cd /etc/systemd/system; mkdir -p multi-user.target.wants
unit() { printf "[Service]\\n$2\\n" >$1.service; ln -s ../$1.service multi-user.target.wants/; }
unit simple 'User=user\\nEnvironment=TIME=1001\\nExecStart=sleep $TIME'
unit broken 'Type=oneshot\\nExecStart=/bin/false'
unit bus 'Type=dbus\\nExecStart=/bin/sleep 1003'
printf '#!/bin/sh\\nsleep 1002 &' >/etc/init.d/script; chmod +x /etc/init.d/script; ln -s ../init.d/script /etc/rc2.d/S01script`

const both = 'root sleep 1002\nuser sleep 1001\n'
const sleepers = async (s) => (await s.commands.run('ps -o user=,args= -C sleep | tr -s " " | sort')).stdout
const running = (name) => using(Sandbox.create(name), sleepers)

test('enabled services run, unless the template has a start command or turns them off', async (t) => {
  const name = unique('services')
  t.after(() => removeTemplates(name))
  const build = async (template, tag) => {
    let log = ''
    await Template.build(template, `${name}:${tag}`, { onBuildLogs: (entry) => (log += entry.message + '\n') })
    return [await running(`${name}:${tag}`), log]
  }
  const [processes, log] = await build(Template().fromTemplate('base').runCmd(install, { user: 'root' }), 'default')
  assert.equal(processes, both, log)
  for (const line of [/simple was started/, /script was started/, /broken was not started: exit status 1/, /bus was not started: its Type=dbus/]) assert.match(log, line)

  const { stdout: resized } = await cloister('sandbox', 'create', '-t', name, '--memory', '300MiB')
  await using(Sandbox.connect(resized.trim()), async (s) => {
    assert.deepEqual([(await s.getInfo()).memoryMB, await sleepers(s)], [300, both])
    await cloister('sandbox', 'restart', s.sandboxId)
    await s.pause() // a resume must not start them again
    assert.equal(await sleepers(await s.connect()), both)
  })

  assert.equal((await build(Template().fromTemplate(name).setStartCmd('true', 'true'), 'start'))[0], '')
  await assert.rejects(cloister('sandbox', 'create', '-t', `${name}:start`, '--memory', '300MiB'), /saved processes/)
  assert.equal((await build(Template().fromTemplate(name).setEnvs({ CLOISTER_SERVICES: 'on' }).setStartCmd('true', 'true'), 'on'))[0], both)
  await cloister('template', 'build', '/dev/null', '--context', import.meta.dirname, '--from-template', name, '--name', `${name}:off`, '--services', 'off')
  assert.equal(await running(`${name}:off`), '')
})
