import { api, type Schema, unwrap } from '../../api/client'
import { Form } from '../../parts/form'
import { cores, quote, size } from '../../parts/format'
import { numberArgument, parseNumber, parseSize, sizeArgument } from '../../parts/input'
import { Facts, Meter } from '../../parts/page'
import { t } from '../../text'

type Quota = Schema<'Quota'>

const short = (bytes: number | undefined) => (bytes ? size(bytes).replace(' ', '') : '')

/** Formats a limit as a CLI argument. */
const word = (field: string, text: string) => (field === 'memory' || field === 'disk' ? sizeArgument : numberArgument)(text)

type Props = {
  of: string
  text: string
  now: Quota | undefined
  /** The equivalent CLI command, such as `cloister project quota`. */
  command: string
  set: (quota: Quota) => Promise<unknown>
  kinds: string[]
  hints?: Record<string, string>
  close: () => void
}

/** Edits the quota of a project or user. */
export function QuotaForm({ of: name, text, now = {}, command, set, kinds, hints, close }: Props) {
  const old: Record<string, string> = {
    sandboxes: String(now.sandboxes ?? ''),
    cpu: now.milli_cpu ? cores(now.milli_cpu) : '',
    memory: short(now.memory_bytes),
    disk: short(now.disk_bytes),
    gpus: String(now.gpus ?? ''),
    'creates-per-minute': String(now.creates_per_minute ?? ''),
  }
  const names = {
    sandboxes: t.projects.sandboxes,
    cpu: t.projects.cpu,
    memory: t.projects.memory,
    disk: t.projects.disk,
    gpus: t.projects.gpus,
    'creates-per-minute': t.projects.rate,
  }
  const flags = (values: Record<string, string>) =>
    Object.keys(old)
      .filter(field => values[field] !== old[field])
      .map(field => ` --${field} ${quote(word(field, values[field] ?? '') || '0')}`)
      .join('')
  return (
    <Form
      title={t.projects.quotaTitle(name)}
      text={text}
      verb={t.parts.save}
      fields={Object.entries(names).map(([name, label]) => ({
        name,
        label,
        value: old[name],
        hint: hints?.[name] ?? t.projects.limitHints[name],
      }))}
      command={values => `${command} ${quote(name)}${flags(values)}`}
      run={values =>
        set({
          sandboxes: parseNumber(values.sandboxes ?? '') ?? 0,
          milli_cpu: Math.round((parseNumber(values.cpu ?? '') ?? 0) * 1000),
          memory_bytes: parseSize(values.memory ?? '') ?? 0,
          disk_bytes: parseSize(values.disk ?? '') ?? 0,
          gpus: parseNumber(values.gpus ?? '') ?? 0,
          creates_per_minute: parseNumber(values['creates-per-minute'] ?? '') ?? 0,
        })
      }
      done={t.projects.quotaSet(name)}
      kinds={kinds}
      close={close}
    />
  )
}

export function ProjectQuota({ project, close }: { project: Schema<'Project'>; close: () => void }) {
  return (
    <QuotaForm
      of={project.name}
      text={t.projects.quotaText}
      now={project.quota}
      command="cloister project quota"
      set={quota => unwrap(api.PATCH('/v1/projects/{name}', { params: { path: { name: project.name } }, body: { quota } }))}
      kinds={['projects']}
      hints={{ gpus: t.projects.projectGPUs }}
      close={close}
    />
  )
}

/** Shows current usage against each quota limit. */
export function Use({ of: use, quotaLimits = {} }: { of: Schema<'Use'>; quotaLimits: Quota | undefined }) {
  const rows: [string, number, number | undefined, (value: number) => string][] = [
    [t.projects.sandboxes, use.sandboxes, quotaLimits.sandboxes, String],
    [t.projects.cpu, use.milli_cpu, quotaLimits.milli_cpu, cores],
    [t.projects.memory, use.memory_bytes, quotaLimits.memory_bytes, size],
    [t.projects.disk, use.disk_bytes, quotaLimits.disk_bytes, size],
  ]
  if (quotaLimits.gpus) rows.push([t.projects.gpus, use.gpus ?? 0, quotaLimits.gpus, String])
  return (
    <>
      <ul className="usage-bars">
        {rows.map(([name, has, limit, show]) => (
          <li key={name}>
            <span>{name}</span>
            <span className="soft">{limit ? t.parts.of(show(has), show(limit)) : t.parts.unlimited(show(has))}</span>
            {!!limit && <Meter name={name} used={has} of={limit} />}
          </li>
        ))}
      </ul>
      <Facts of={[[t.projects.rate, quotaLimits.creates_per_minute]]} />
    </>
  )
}
