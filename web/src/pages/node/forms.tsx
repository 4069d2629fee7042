import { api, type Schema, unwrap } from '../../api/client'
import { Form } from '../../parts/form'
import { quote, shell } from '../../parts/format'
import { pairs } from '../../parts/input'
import { t } from '../../text'

type Props = { node: Schema<'Node'>; close: () => void }

const kinds = ['nodes', 'status']
const reasonFlag = (reason: string | undefined) => (reason ? ` --reason ${quote(reason)}` : '')

export function CordonForm({ node, close }: Props) {
  return (
    <Form
      title={`${t.nodes.cordon} ${node.name}`}
      text={t.nodes.cordonText}
      verb={t.nodes.cordon}
      fields={[{ name: 'reason', label: t.nodes.reason, hint: t.nodes.reasonHint }]}
      command={values => shell`cloister node cordon ${node.name}` + reasonFlag(values.reason)}
      run={values =>
        unwrap(
          api.PATCH('/v1/nodes/{id}', {
            params: { path: { id: node.id } },
            body: { cordoned: true, reason: values.reason || undefined },
          }),
        )
      }
      done={t.nodes.cordoned(node.name)}
      kinds={kinds}
      close={close}
    />
  )
}

export function DrainForm({ node, close }: Props) {
  return (
    <Form
      title={`${t.nodes.drain} ${node.name}`}
      text={t.nodes.drainText}
      verb={t.nodes.drain}
      fields={[
        { name: 'reason', label: t.nodes.reason, hint: t.nodes.reasonHint },
        { name: 'all', label: t.nodes.drainAll, kind: 'check' },
        { name: 'force', label: t.nodes.force, kind: 'check' },
      ]}
      command={values =>
        shell`cloister node drain ${node.name} --timeout 0` +
        reasonFlag(values.reason) +
        (values.all ? ' --all' : '') +
        (values.force ? ' --force' : '')
      }
      run={values =>
        unwrap(
          api.POST('/v1/nodes/{id}/drain', {
            params: { path: { id: node.id } },
            body: {
              all: values.all === 'yes' || undefined,
              force: values.force === 'yes' || undefined,
              reason: values.reason || undefined,
            },
          }),
        )
      }
      done={t.nodes.draining(node.name)}
      kinds={kinds}
      close={close}
    />
  )
}

type Taint = Schema<'Taint'>

const textOf = (taint: Taint) => `${taint.key}${taint.value ? `=${taint.value}` : ''}:${taint.effect}`

function parseTaint(line: string): Taint {
  const found = /^([^=:\s]+)(?:=([^:\s]*))?(?::(NoSchedule|PreferNoSchedule))?$/.exec(line)
  if (!found) throw new Error(t.nodes.badTaint(line))
  return { key: found[1] ?? '', value: found[2] || undefined, effect: (found[3] ?? 'NoSchedule') as 'NoSchedule' }
}

/** Edits a node's taints as text and sends the difference. */
export function TaintForm({ node, close }: Props) {
  const old = node.taints ?? []
  const changed = (text: string) => {
    const lines = text.split(/\r?\n/).map(line => line.trim())
    const next = lines.filter(Boolean).map(parseTaint)
    const has = (all: Taint[], taint: Taint) => all.some(each => textOf(each) === textOf(taint))
    return { add: next.filter(each => !has(old, each)), removed: old.filter(each => !has(next, each)) }
  }
  const command = (text: string) => {
    try {
      const { add, removed } = changed(text)
      const all = [...removed.map(each => `${each.key}:${each.effect}-`), ...add.map(textOf)]
      return all.length ? `${shell`cloister node taint ${node.name}`} ${all.map(quote).join(' ')}` : ''
    } catch {
      return '' // the error appears on submit
    }
  }
  return (
    <Form
      title={`${t.nodes.editTaints}: ${node.name}`}
      text={t.nodes.taintText}
      verb={t.nodes.save}
      fields={[
        { name: 'taints', label: t.nodes.taints, hint: t.nodes.taintHint, kind: 'lines', value: old.map(textOf).join('\n') },
      ]}
      command={values => command(values.taints ?? '')}
      run={values => {
        const { add, removed } = changed(values.taints ?? '')
        return unwrap(
          api.PATCH('/v1/nodes/{id}', { params: { path: { id: node.id } }, body: { add_taints: add, remove_taints: removed } }),
        )
      }}
      done={t.nodes.tainted(node.name)}
      kinds={kinds}
      close={close}
    />
  )
}

/** Edits a node's labels as text. Deleting a line removes the label. */
export function LabelForm({ node, close }: Props) {
  const old = node.own_labels ?? {}
  const changed = (text: string): Record<string, string | null> => {
    const next = pairs(text)
    const removed = Object.keys(old).filter(name => !(name in next))
    return { ...next, ...Object.fromEntries(removed.map(name => [name, null])) }
  }
  const command = (text: string) => {
    try {
      const all = Object.entries(changed(text)).map(([name, value]) => quote(value === null ? `${name}-` : `${name}=${value}`))
      return all.length ? `${shell`cloister node label ${node.name}`} ${all.join(' ')}` : ''
    } catch {
      return '' // the error appears on submit
    }
  }
  return (
    <Form
      title={`${t.nodes.editLabels}: ${node.name}`}
      verb={t.nodes.save}
      fields={[
        {
          name: 'labels',
          label: t.nodes.labels,
          hint: t.nodes.labelsHint,
          kind: 'lines',
          value: Object.entries(old)
            .map(pair => pair.join('='))
            .join('\n'),
        },
      ]}
      command={values => command(values.labels ?? '')}
      run={values =>
        unwrap(api.PATCH('/v1/nodes/{id}', { params: { path: { id: node.id } }, body: { labels: changed(values.labels ?? '') } }))
      }
      done={t.nodes.labelled(node.name)}
      kinds={kinds}
      close={close}
    />
  )
}
