import { api, type Schema, unwrap } from '../../api/client'
import { upload } from '../../api/upload'
import type { Values, Work } from '../../parts/form'
import { percent, quote, shell } from '../../parts/format'
import { numberArgument, pairs, parseNumber, parseSize, sizeArgument } from '../../parts/input'
import { toast } from '../../parts/toast'
import { t } from '../../text'
import { type Context, ignoreOf, pack, textOf } from './context'

const flag = (name: string, value = '') => (value.trim() ? ` --${name} ${quote(value.trim())}` : '')

export function command(values: Values): string {
  const name = values.name?.trim() || 'NAME'
  const sizes = flag('cpu', numberArgument(values.cpu ?? '')) + flag('memory', sizeArgument(values.memory ?? ''))
  if (values.from === 'image') return shell`cloister template create ${name} --from ${values.image?.trim() || 'IMAGE'}` + sizes
  return [
    shell`cloister template build ${values.directory || '.'} --name ${name}`,
    flag('from-template', values.base),
    ...(hasBuildArgs(values) ? (values.args ?? '').split('\n').map(item => flag('build-arg', item)) : []),
    ...(hasSecrets(values) ? (values.secrets?.match(/^[\w.-]+(?==)/gm) ?? []).map(id => flag('secret', `id=${id}`)) : []),
    hasStartCommand(values) ? flag('ready-cmd', values.ready) : '',
    sizes,
  ].join('')
}

/** These report whether the Dockerfile can use secrets, build arguments and a ready command. */
export const hasSecrets = (values: Values) => values.from !== 'image' && /type=secret/.test(values.dockerfile ?? '')
export const hasBuildArgs = (values: Values) => values.from !== 'image' && /^\s*ARG\s/im.test(values.dockerfile ?? '')
export const hasStartCommand = (values: Values) =>
  values.from !== 'image' && /^\s*(CMD|ENTRYPOINT)\s/im.test(values.dockerfile ?? '')

/** Requests a build plan for the Dockerfile and uploads only the files that it copies. */
async function prepare(values: Values, context: Context, { signal, onProgress }: Work): Promise<Schema<'TemplatePlan'>> {
  const ignore = ignoreOf(context)
  const body = {
    dockerfile: values.dockerfile ?? '',
    files: [...context.files.keys()],
    dockerignore: ignore && (await textOf(ignore)),
    build_args: hasBuildArgs(values) ? pairs(values.args ?? '') : undefined,
    from_template: values.base,
  }
  const plan = await unwrap(api.POST('/v1/templates/plan', { body, signal }))
  for (const [at, { step, members }] of plan.archives.entries()) {
    const copy = plan.template.steps?.[step]
    if (!copy) continue
    const name = `COPY ${copy.args[0]}`
    onProgress(t.templates.packing(name), at / plan.archives.length)
    copy.files_hash = await upload(new File([await pack(members, context, signal)], name), signal, (what, part) => {
      if (what === 'send') onProgress(t.templates.uploading(name, percent(part)), (at + part) / plan.archives.length)
    })
  }
  if (hasStartCommand(values) && values.ready?.trim()) plan.template.ready_command = values.ready.trim()
  if (hasSecrets(values)) plan.template.secrets = pairs(values.secrets ?? '')
  return plan
}

export async function build(values: Values, context: Context, work: Work): Promise<Schema<'StartedBuild'>> {
  const resources = {
    milli_cpu: Math.round((parseNumber(values.cpu ?? '') ?? 0) * 1000),
    memory_bytes: parseSize(values.memory ?? '') ?? 0,
    disk_bytes: 0,
  }
  const plan = values.from === 'image' ? undefined : await prepare(values, context, work)
  const body = { ...(plan?.template ?? { sources: [values.image?.trim() ?? ''] }), name: values.name?.trim() ?? '', resources }
  const created = await unwrap(api.POST('/v1/templates', { body, signal: work.signal }))
  if (plan?.warnings) toast({ text: t.templates.warnings(plan.warnings), state: 'lost' })
  return created
}
