// Checks what a program can observe of E2B's provisioning and last build step.
import assert from 'node:assert/strict'
import { readFile } from 'node:fs/promises'
import { join } from 'node:path'
import { test } from 'node:test'
import { Sandbox } from '@e2b/code-interpreter'
import { Template } from 'e2b'
import { inDirectory, run, unique, using } from '../sdk/support.mjs'

const pipInstall = version => `cd $(mktemp -d); info=tiny-${version}.dist-info; mkdir $info
echo 'def main(): print(${version})' >tiny.py
printf 'Metadata-Version: 2.1\\nName: tiny\\nVersion: ${version}\\n' >$info/METADATA
printf 'Wheel-Version: 1.0\\nRoot-Is-Purelib: true\\n' >$info/WHEEL
printf '[console_scripts]\\ntiny = tiny:main\\n' >$info/entry_points.txt
touch $info/RECORD
python3 -m zipfile -c tiny-${version}-py3-none-any.whl tiny.py $info
pip install -q --no-index ./*.whl`

const agent = '/usr/local/bin/cloister-guest'
const rootOnly = [agent, '/usr/local/bin', '/usr/local', '/usr/local/share', '/usr/local/share/ca-certificates']
const tools = 'bash sudo git curl ip ss jq less ping socat ssh tar fusermount3'

/** Commands of the default user, and their output. */
const checks = {
  account: ['id -Gn; getent passwd user | cut -d: -f6,7', 'user sudo\n/home/user:/bin/bash'],
  sudo: ['sudo -n id -un', 'root'],
  'proxy under sudo': ['https_proxy=p sudo -n printenv https_proxy', 'p'],
  home: ['find ~ ! -user user; ls ~/.bashrc', '/home/user/.bashrc'],
  'writable paths': ['find /usr/local /code ! -writable | sort; touch /code/x', `${agent}\n/usr/local/share/ca-certificates`],
  tools: [`hash ${tools}; test -s /etc/ssl/certs/ca-certificates.crt`, ''],
  variables: ['printenv HOME USER LOGNAME SHELL E2B_SANDBOX', '/home/user\nuser\nuser\n/bin/bash\ntrue'],
  identity: ['printenv E2B_SANDBOX_ID E2B_TEMPLATE_ID | wc -w', '2'],
  limits: ['umask; test $(ulimit -Hn) -ge 524288', '0022'],
  'no renames': [`for f in ${rootOnly.join(' ')}; do if mv $f $f.old || chmod 777 $f; then echo $f; fi; done`, ''],
  'no new agent': [`touch /usr/local/bin/new; if mv -f /usr/local/bin/new ${agent} || rm -f ${agent}; then echo gone; fi`, ''],
  pip: [`${pipInstall(2)}; tiny`, '2'],
  npm: [
    `cd $(mktemp -d); mkdir package; printf '#!/bin/sh\\necho hello' >package/greet
echo '{"name": "greet", "version": "2.0.0", "bin": "greet"}' >package/package.json; tar czf greet.tgz package
tar xf /tmp/npm.tgz --strip-components=1; chmod +x /tmp/node
LD_LIBRARY_PATH=/tmp PREFIX=/usr/local /tmp/node bin/npm-cli.js install -g --offline --no-audit --no-update-notifier ./greet.tgz >&2; greet`,
    'hello',
  ],
}

// Debian's npm takes minutes to install, so the sandboxes get this Node.js and the registry's npm.
const npm = await inDirectory(async cwd => {
  const { stdout } = await run('npm', ['pack', '--silent', '--prefer-offline', 'npm@10.9.2'], { cwd })
  return readFile(join(cwd, stdout.trim()))
})

// The official builds of Node.js link this library, which base lacks.
const libatomic = process.report.getReport().sharedObjects.find(path => path.includes('/libatomic.so'))

const check = (t, template) =>
  using(Sandbox.create(template, { timeoutMs: 900_000, requestTimeoutMs: 300_000 }), async s => {
    await s.files.write('/tmp/node', new Blob([await readFile(process.execPath)]))
    if (libatomic) await s.files.write('/tmp/libatomic.so.1', new Blob([await readFile(libatomic)]))
    await s.files.write('/tmp/npm.tgz', new Blob([npm]))
    for (const [name, [command, want]] of Object.entries(checks)) {
      await t.test(name, async () => {
        const got = await s.commands.run(`set -e; ${command}`, { timeoutMs: 300_000 }).catch(e => assert.fail(e.stderr || e))
        assert.equal(got.stdout.trim(), want)
      })
    }
    await t.test('a cell imports what a command installed', async () => {
      const cell = await s.runCode('python3 -c "import tiny; tiny.main()"', { language: 'bash' })
      assert.deepEqual(cell.logs, { stdout: ['2\n'], stderr: [] })
    })
  })

test('base', t => check(t, 'base'))

test('a template in which root has created files and installed packages', async t => {
  const name = unique('derived')
  const steps = `set -e; mkdir /code; touch /code/file /home/user/file
mkdir -p /usr/local/lib/node_modules/greet; cd /usr/local/lib/node_modules/greet; touch greet
echo '{"name": "greet", "version": "1.0.0", "bin": "greet"}' >package.json
ln -s ../lib/node_modules/greet/greet /usr/local/bin/greet
${pipInstall(1)}`
  await Template.build(Template().fromTemplate('base').runCmd(steps, { user: 'root' }), name)
  await check(t, name)
})
