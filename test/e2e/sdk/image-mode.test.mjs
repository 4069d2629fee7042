// Tests what the image modes add to an image.

import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { writeFile } from 'node:fs/promises'
import { test } from 'node:test'
import { Sandbox, Template } from 'e2b'
import { cloister, inDirectory, removeTemplates, unique, using } from './support.mjs'

const images = `${process.env.E2E_REGISTRY}/task`
const image = `${images}:server`
const docker = { metadata: { 'cloister.dev/image-mode': 'docker' } }
const e2b = { metadata: { 'cloister.dev/image-mode': 'e2b' } }
const output = async (s, command, opts) => (await s.commands.run(command, opts)).stdout.trim()
const describe = s =>
  output(
    s,
    `id -un; pwd; stat -c '%a %u' /usr/local/bin/tool /home/user/report; cat /etc/machine-id /etc/ssh/ssh_host_rsa_key; echo
     id user 2>/dev/null; stat -c %n /started /code /etc/sudoers.d 2>/dev/null; :`,
  )
const unchanged = 'ada\n/tmp\n644 0\n644 0\nknownknown'

async function build(t, template, log = []) {
  const name = unique('mode')
  t.after(() => removeTemplates(name))
  await Template.build(template, name, { onBuildLogs: entry => log.push(entry.message) })
  return name
}

test("an image name is cached in both modes, and has Docker's by default", async () => {
  for (const opts of [{}, e2b, docker])
    await using(Sandbox.create(`docker://${image}`, opts), async s => {
      if (opts !== e2b) assert.equal(await describe(s), unchanged)
      else assert.match(await describe(s), /^user\n\/home\/user\n777 0\n644 1001\n/)
    })
  await assert.rejects(Sandbox.create('small', docker), /only to image names/)
  await assert.rejects(
    Sandbox.create(`docker://${image}`, { metadata: { 'cloister.dev/image-mode': 'oci' } }),
    /expected docker or e2b/,
  )
})

test("in Docker's mode, builds leave the image unchanged", async t => {
  const fromImage = await build(t, Template().fromImage(image).setEnvs({ CLOISTER_IMAGE_MODE: 'docker' }))
  const fromDockerfile = await build(
    t,
    Template().fromDockerfile(`FROM ${image}\nENV CLOISTER_IMAGE_MODE=docker\nRUN pwd >step; id -un >>step`),
  )
  const derived = await build(t, Template().fromTemplate(fromDockerfile).runCmd('true'))
  for (const name of [fromImage, fromDockerfile, derived])
    await using(Sandbox.create(name), async s => assert.equal(await describe(s), unchanged))
  await using(Sandbox.create(derived), async s => {
    assert.equal(await s.files.read('step', { user: 'root' }), '/tmp\nada\n') // a relative path starts at WORKDIR
    await s.pause({ keepMemory: false })
    assert.equal(await describe(await Sandbox.connect(s.sandboxId)), unchanged)
  })
  await assert.rejects(
    build(t, Template().fromTemplate('small').setEnvs({ CLOISTER_IMAGE_MODE: 'docker' })),
    /has the image mode e2b/,
  )
})

test("an adapter's task has its image, variables and size without any option", async t => {
  for (const [prefix, bytes] of [
    ['harbor', 16],
    ['inspect', 6],
    ['vf', 12],
  ]) {
    const name = `${prefix}-${randomBytes(bytes).toString('hex')}`
    t.after(() => removeTemplates(name))
    await Template.build(Template().fromDockerfile(`FROM ${image}\nENV DB_PASSWORD=example`), name)
    await using(Sandbox.create(name), async s => {
      assert.equal(await describe(s), unchanged)
      assert.equal(await output(s, 'echo $DB_PASSWORD'), 'example')
      assert.equal((await s.getInfo()).memoryMB, 1024)
    })
  }
})

test("Inspect's relative paths start where its commands do, also in E2B's mode", async t => {
  const name = await build(t, Template().fromTemplate('small').setWorkdir('/tmp'))
  for (const [metadata, want] of [
    [{ created_by: 'inspect-ai' }, '/tmp/input'],
    [{}, '/root/input'],
  ])
    await using(Sandbox.create(name, { metadata }), async s =>
      assert.equal((await s.files.write('input', 'sample', { user: 'root' })).path, want),
    )
})

test("in Docker's mode, only a Docker that a step installed starts, also after a boot", async t => {
  const stubs = {
    dockerd: '[ "$1" = --help ] || echo started >>/tmp/docker-starts',
    docker: '[ -e /tmp/docker-starts ]',
    setsid: '"$@"',
  }
  const install = Object.entries(stubs).map(
    ([name, text]) => `printf '#!/bin/sh\\n%s' '${text}' >/usr/bin/${name}; chmod 755 /usr/bin/${name}`,
  )
  const from = () => Template().fromImage(image).setEnvs({ CLOISTER_IMAGE_MODE: 'docker' })
  const log = []
  const host = await build(t, from().runCmd(`mkdir -p /usr/bin; ${install.join('; ')}`, { user: 'root' }), log)
  assert.match(log.join('\n'), /service docker was started/)
  assert.match(log.join('\n'), /service web was not started: the template starts only Docker/)
  await using(Sandbox.create(host), async s => {
    assert.equal(await describe(s), unchanged)
    assert.equal(await output(s, 'cat /tmp/docker-starts; rm /tmp/docker-starts', { user: 'root' }), 'started')
    await s.pause({ keepMemory: false })
    assert.equal(await describe(await Sandbox.connect(s.sandboxId)), unchanged)
    assert.equal(await s.files.read('/tmp/docker-starts'), 'started\n')
  })
  await build(t, from(), log)
  assert.match(log.join('\n'), /service web was not started: the image mode is docker/)
})

test("in Docker's mode, a Dockerfile's own account user applies, and a UID needs no account", async t => {
  const steps =
    'ENV CLOISTER_IMAGE_MODE=docker\nRUN echo user:x:7:7::/:/bin/sh >>/etc/passwd; mkdir -p /home/user\nUSER user\nWORKDIR /home/user'
  await using(Sandbox.create(await build(t, Template().fromDockerfile(`FROM ${images}:root\n${steps}`))), async s =>
    assert.equal(await output(s, 'echo $UID $PWD'), '7 /home/user'),
  )
  await using(Sandbox.create(`docker://${images}:unlisted`, docker), async s =>
    assert.match(await output(s, 'echo $UID $PWD; cat /etc/passwd'), /^4321 \/var\nroot:.*\nada:.*$/),
  )
})

test("in Docker's mode, a missing WORKDIR is created", () =>
  using(Sandbox.create(`docker://${process.env.E2E_REGISTRY}/tiny`, docker), async s =>
    assert.equal(await output(s, 'pwd', { user: 'root' }), '/nowhere'),
  ))

test("in E2B's mode, a sandbox gets new keys and its own machine ID", async t => {
  const log = []
  const ids = new Set()
  const built = await build(t, Template().fromImage(image), log)
  for (const name of [`docker://${image}`, built, built])
    await using(Sandbox.create(name, name === built ? {} : e2b), async s => {
      assert.match(await output(s, 'cat /etc/ssh/ssh_host_rsa_key'), /new$/)
      ids.add(await output(s, 'cat /etc/machine-id'))
    })
  assert.equal([...ids].filter(id => /^[0-9a-f]{32}$/.test(id)).length, 3)
  assert.match(log.join('\n'), /service dead was not started.*service web was started/s)
})

test("in E2B's mode, a Dockerfile can create the account 1000", async t => {
  const create = 'RUN [[ $(</etc/passwd) != *:1000:* ]] && echo app:x:1000:1000::/:/bin/sh >>/etc/passwd\nUSER app'
  await using(
    Sandbox.create(await build(t, Template().fromDockerfile(`FROM ${process.env.E2E_REGISTRY}/tiny\n${create}`))),
    async s => {
      assert.equal(await output(s, 'echo $USER $UID'), 'app 1000')
      assert.equal(await output(s, 'echo $UID $HOME', { user: 'user' }), '1001 /home/user')
    },
  )
})

test("the CLI's COPY gives different contents different times", t =>
  inDirectory(async dir => {
    const name = unique('times')
    t.after(() => removeTemplates(name))
    const files = { a: '1', b: '2', Dockerfile: `FROM ${image}\nCOPY a /a\nCOPY b /b\n` }
    for (const [file, text] of Object.entries(files)) await writeFile(`${dir}/${file}`, text)
    await cloister('template', 'build', dir, '--name', name, '--bare')
    await using(Sandbox.create(name), async s =>
      assert.notEqual(await output(s, 'stat -c %Y /a'), await output(s, 'stat -c %Y /b')),
    )
  }))
