import { Sandbox } from 'e2b'
import assert from 'node:assert/strict'
import { createHash } from 'node:crypto'
import { writeFile } from 'node:fs/promises'
import { test } from 'node:test'
import { cloister, inDirectory, removeTemplates, run, unique, using } from './support.mjs'

/** Runs fn with a build context and a function that builds a Dockerfile in it and returns the output of a command in the result. */
function buildTest(title, fn) {
  test(title, (t) =>
    inDirectory((dir) => {
      const name = unique('dockerfile')
      t.after(() => removeTemplates(name))
      return fn(dir, async (dockerfile, command, ...flags) => {
        await writeFile(`${dir}/Dockerfile`, dockerfile)
        await cloister('template', 'build', dir, '--name', name, ...flags)
        return using(Sandbox.create(name), async (s) => (await s.commands.run(command)).stdout)
      })
    }))
}

buildTest('stages copy from stages and images, and rebuild when their source changes', async (_, build) => {
  assert.ok(process.env.E2E_REGISTRY, 'TestSDK provides the registry')
  const image = `${process.env.E2E_REGISTRY}/tiny`
  const dockerfile = `FROM ${image} AS common
ENV OUT=/out
FROM common AS unused
RUN exit 1
FROM common AS compile
ARG WORD
COPY --chown=user <<EOF $OUT/owned
owned
EOF
RUN echo $WORD >$OUT/a.txt && echo b >$OUT/b.txt
FROM common
COPY --from=compile /out /all
COPY --from=2 /out/*.txt /some/
COPY --from=${image}:latest /from-image /renamed`
  for (const word of ['one', 'two']) {
    const got = await build(dockerfile, '[ -O /all/owned ] && [ ! -e /out ] && cat /all/a.txt /some/* /renamed', '--build-arg', `WORD=${word}`)
    assert.equal(got, `${word}\n${word}\nb\nlayer two\n`)
  }
  await assert.rejects(build(`${dockerfile}\nCOPY --from=common /missing /`), /no such file/)
})

buildTest("RUN has bash's features, and the echo of the image's sh", async (_, build) => {
  const dockerfile = String.raw`RUN source /etc/os-release && echo "a\nb" >/f && echo -e 'c\td' >>/f && printf '%s\n' 'e\n' >>/f`
  assert.equal(await build(dockerfile, 'cat /f', '--from-template', 'base'), 'a\nb\nc\td\ne\\n\n')
})

buildTest('ADD unpacks and downloads, and mounts leave nothing behind', async (dir, build) => {
  await run('sh', ['-c', 'mkdir d; echo packed >d/f; tar -czf a.tar.gz d; tar -cJf b.tar.xz -C d .; echo hunter2 >token; echo bound >input'], { cwd: dir })
  const sum = createHash('sha256').update('packed\n').digest('hex')
  const dockerfile = (checksum) => `ADD *.tar.* /unpacked
RUN : ${checksum}; python3 -m http.server -d /unpacked 8000 >/dev/null 2>&1 & until curl -so /dev/null localhost:8000; do sleep 0.1; done; rm /usr/bin/curl
ADD --checksum=sha256:${checksum} --chmod=644 http://localhost:8000/f /fetched/
RUN --mount=type=cache,target=/made/cache echo cached >/made/cache/f
RUN --mount=type=cache,target=/made/cache --mount=type=bind,source=input,target=/made/input --mount=type=tmpfs,target=/opt \\
    --mount=type=secret,id=token,required --mount=type=secret,id=token,env=TOKEN --mount=type=secret,id=optional \\
    touch /opt/gone; (cat /made/cache/f /made/input /run/secrets/token; echo $TOKEN) | tr a-z A-Z >/seen`
  const check = 'cat /unpacked/d/f /unpacked/f /fetched/f /seen; ls -d /made /opt/* /run/secrets /.cloister-build; echo "$TOKEN"'
  const flags = ['--from-template', 'base', '--secret', `id=token,src=${dir}/token`]
  assert.equal(await build(dockerfile(sum), check, ...flags), 'packed\npacked\npacked\nCACHED\nBOUND\nHUNTER2\nHUNTER2\n\n')
  await assert.rejects(build(dockerfile('0'.repeat(64)), check, ...flags), new RegExp(`has the checksum sha256:${sum}`))
  await assert.rejects(build('RUN --mount=type=secret,id=other,required true', check, ...flags), /requires the secret "other"/)
})

buildTest("modifiers, ARGs, owners and here-documents see the image's variables", async (_, build) => {
  const dockerfile = `FROM replaced
ARG OLD=\${PATH##*:}
ENV PATH="/x\${PATH:+:$PATH}" OWNER=\${NONE:-user}
COPY --chown=$OWNER --chmod=600 <<EOF /conf/
# don't: \\$host '$OLD' \${PATH%%:*}$unset
EOF
RUN echo $OLD >/seen`
  const got = await build(dockerfile, 'cat /conf/EOF /seen; [ -O /conf/EOF ] && ! env | grep CLOISTER_ARG', '--from-template', 'small')
  assert.equal(got, "# don't: $host '/bin' /x\n/bin\n")
})

buildTest('a cache outlives its build, and copied files are newer than it', async (dir, build) => {
  const dockerfile = `COPY word /
USER user
RUN --mount=type=cache,id=${unique('cache')},target=/c,mode=777 [ /word -nt /c/d/all ] && mkdir -p /c/d && cat /word >>/c/d/all && cp /c/d/all ~ && grep -v fail /word`
  const add = (word, ...flags) => writeFile(`${dir}/word`, word).then(() => build(dockerfile, 'cat all', '--from-template', 'small', ...flags))
  await assert.rejects(add('fail,'), /exit status 1/)
  assert.equal(await add('second'), 'fail,second')
  assert.equal(await add('forced', '--force'), 'forced')
})

buildTest('scratch and copied images contain only their own files', async (_, build) => {
  const image = `${process.env.E2E_REGISTRY}/tiny`
  const dockerfile = `FROM scratch AS files
COPY --from=${image} /from-image /etc/one
FROM ${image} AS whole
COPY --from=files / /files
COPY --from=${image}:latest / /image
FROM scratch
COPY --from=whole / /`
  assert.equal(await build(dockerfile, 'echo /files/* /files/*/* /image/usr/local/bin/cl*'), '/files/etc /files/etc/one /image/usr/local/bin/cl*\n')
})

buildTest('an image without a shell runs the exec form', async (_, build) => {
  await assert.rejects(build('FROM scratch\nRUN ["/usr/local/bin/cloister-guest", "-h"]\nRUN a | b'), /Usage of cloister-guest.*has no .bin.sh/s)
})
