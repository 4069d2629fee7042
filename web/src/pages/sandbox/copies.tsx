import { NativeSelect, NumberInput, TextInput } from '@mantine/core'
import { useNavigate } from '@tanstack/react-router'
import { useState } from 'react'
import { api, forProject, type Schema, unwrap } from '../../api/client'
import { act } from '../../parts/act'
import { Dialog } from '../../parts/dialog'
import { quote, shell } from '../../parts/format'
import { plainName } from '../../parts/input'
import { t } from '../../text'
import { bestKind, kindFlag } from './engine'

type Props = { sandbox: Schema<'Sandbox'>; close: () => void }

export function SnapshotDialog({ sandbox, close }: Props) {
  const [typed, setTyped] = useState('')
  const name = plainName(typed)
  const [kind, setKind] = useState<'memory' | 'files'>(bestKind(sandbox))
  const command = `${shell`cloister sandbox snapshot ${sandbox.id}`}${name ? ` --name ${quote(name)}` : ''}${kind === 'files' ? ' --files' : ''}`
  const submit = async () => {
    const body = { name: name || undefined, kind }
    const created = await unwrap(
      api.POST('/v1/sandboxes/{id}/snapshots', { params: { path: { id: sandbox.id } }, body, ...forProject(sandbox) }),
    )
    void act({
      done: t.sandboxes.snapshotCreated(created.names[0] ?? created.id),
      command,
      kinds: ['templates'],
      run: async () => created,
    })
  }
  return (
    <Dialog title={t.sandboxes.snapshot} verb={t.sandboxes.snapshot} command={command} close={close} submit={submit}>
      <TextInput
        label={t.sandboxes.snapshotName}
        description={t.sandboxes.snapshotHint}
        value={typed}
        onChange={event => setTyped(event.currentTarget.value)}
        data-autofocus
      />
      <NativeSelect
        size="xs"
        label={t.sandboxes.kind}
        value={kind}
        onChange={event => setKind(event.currentTarget.value as typeof kind)}
        data={Object.entries(t.sandboxes.kinds).map(([value, label]) => ({
          value,
          label,
          disabled: value === 'memory' && bestKind(sandbox) === 'files',
        }))}
      />
    </Dialog>
  )
}

export function ForkDialog({ sandbox, close }: Props) {
  const navigate = useNavigate()
  const [count, setCount] = useState(1)
  const command = `${shell`cloister sandbox fork ${sandbox.id}`}${count > 1 ? ` --count ${count}` : ''} --timeout 1h${kindFlag(sandbox)}`
  const submit = async () => {
    const body = { count, timeout_seconds: 3600, kind: bestKind(sandbox) } as const
    const created = await unwrap(
      api.POST('/v1/sandboxes/{id}/fork', { params: { path: { id: sandbox.id } }, body, ...forProject(sandbox) }),
    )
    const failed = created.find(item => item.error)
    if (failed?.error) throw new Error(String((failed.error as { message?: string }).message ?? failed.error))
    void act({ done: t.sandboxes.forked(created.length), command, kinds: ['sandboxes', 'status'], run: async () => created })
    void navigate({ to: '/sandboxes' })
    return 'stay'
  }
  return (
    <Dialog title={t.sandboxes.fork} verb={t.sandboxes.fork} command={command} close={close} submit={submit}>
      <NumberInput
        label={t.sandboxes.copies}
        min={1}
        max={100}
        value={count}
        onChange={value => setCount(Number(value) || 1)}
        data-autofocus
      />
    </Dialog>
  )
}
