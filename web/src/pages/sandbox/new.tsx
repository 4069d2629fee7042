import { Checkbox, NativeSelect, Textarea, TextInput } from '@mantine/core'
import { useQuery } from '@tanstack/react-query'
import { useNavigate } from '@tanstack/react-router'
import { useState } from 'react'
import { api, unwrap } from '../../api/client'
import { networks, templates, volumes } from '../../api/queries'
import { act } from '../../parts/act'
import { Dialog } from '../../parts/dialog'
import { quote } from '../../parts/format'
import { numberArgument, pairs, parseGPUs, parseNumber, parseSize, sizeArgument } from '../../parts/input'
import { t } from '../../text'

/** The advanced options, which are collapsed by default. */
type More = {
  image: string
  cpu: string
  memory: string
  gpus: string
  network: string
  name: string
  volume: string
  path: string
}

const flagsOf = (more: More) => [
  more.cpu && `--cpus ${quote(numberArgument(more.cpu))}`,
  more.memory && `--memory ${quote(sizeArgument(more.memory))}`,
  more.gpus && `--gpus ${quote(numberArgument(more.gpus))}`,
  more.network && `--network ${quote(more.network)}`,
  more.network && more.name && `--name ${quote(more.name.trim())}`,
  more.volume && `--volume ${quote(`${more.volume}:${more.path.trim()}`)}`,
]

const networkMetadata = (more: More): Record<string, string> => ({
  ...(more.network && { 'cloister.dev/network': more.network }),
  ...(more.network && more.name.trim() && { 'cloister.dev/name': more.name.trim() }),
})

const resourcesOf = (more: More) =>
  more.cpu || more.memory || more.gpus
    ? {
        milli_cpu: Math.round((parseNumber(more.cpu) ?? 0) * 1000),
        memory_bytes: parseSize(more.memory) ?? 0,
        disk_bytes: 0,
        gpus: parseGPUs(more.gpus),
      }
    : undefined

/** Maps timeouts in seconds to CLI arguments. */
const spans: Record<string, string> = { '300': '5m', '3600': '1h', '28800': '8h', '86400': '24h', '-1': '0' }

export default function NewSandbox({ close, template }: { close: () => void; template?: string }) {
  const navigate = useNavigate()
  const all = useQuery(templates).data ?? []
  const names = all.filter(item => item.builds.some(build => build.state === 'ready')).map(item => item.names[0] ?? item.id)
  const [from, setFrom] = useState(template ?? 'base')
  const [timeout, setTimeout] = useState('3600')
  const [atEnd, setAtEnd] = useState('pause')
  const [metadata, setMetadata] = useState('')
  const [internet, setInternet] = useState(true)
  const [more, setMore] = useState<More>({
    image: '',
    cpu: '',
    memory: '',
    gpus: '',
    network: '',
    name: '',
    volume: '',
    path: '/data',
  })
  const pauses = atEnd === 'pause' && timeout !== '-1'
  const image = more.image.trim().replace(/^docker:\/\//i, '')
  const command = [
    'cloister sandbox create',
    image ? `--image ${quote(image)}` : from !== 'base' && `--template ${quote(from)}`,
    timeout !== '300' && `--timeout ${spans[timeout]}`,
    pauses && '--auto-pause --auto-resume',
    !internet && '--no-internet',
    ...flagsOf(more),
    ...metadata.split('\n').map(line => line.trim() && `-m ${quote(line.trim().replace(/\s*=\s*/, '='))}`),
  ]
    .filter(Boolean)
    .join(' ')
  const submit = async () => {
    const body = {
      template: image ? `docker://${image}` : from,
      timeout_seconds: Number(timeout),
      auto_pause: pauses,
      auto_resume: pauses,
      allow_internet: internet ? undefined : false, // true would replace a snapshot's rules
      metadata: { ...pairs(metadata), ...networkMetadata(more) },
      resources: resourcesOf(more),
      volumes: more.volume ? [{ volume: more.volume, path: more.path.trim() }] : undefined,
    }
    const created = await unwrap(
      api.POST('/v1/sandboxes', {
        body,
        params: { header: { 'Idempotency-Key': crypto.getRandomValues(new Uint32Array(4)).join('-') } },
      }),
    )
    void act({ done: t.sandboxes.created(created.id), command, kinds: ['sandboxes', 'status'], run: async () => created })
    void navigate({ to: `/sandboxes/${created.id}` })
    return 'stay'
  }
  return (
    <Dialog title={t.sandboxes.create} verb={t.sandboxes.create} close={close} submit={submit} command={command}>
      <NativeSelect
        size="xs"
        label={t.sandboxes.template}
        value={from}
        disabled={image !== ''}
        onChange={event => setFrom(event.currentTarget.value)}
        data={names.includes(from) ? names : [from, ...names]}
        data-autofocus
      />
      <div className="pair">
        <NativeSelect
          size="xs"
          label={t.sandboxes.timeoutField}
          value={timeout}
          onChange={event => setTimeout(event.currentTarget.value)}
          data={['300', '3600', '28800', '86400', '-1'].map(value => ({
            value,
            label: (t.sandboxes.timeouts as Record<string, string>)[value] ?? value,
          }))}
        />
        <NativeSelect
          size="xs"
          label={t.sandboxes.onTimeout}
          value={atEnd}
          disabled={timeout === '-1'}
          onChange={event => setAtEnd(event.currentTarget.value)}
          data={[
            { value: 'pause', label: t.sandboxes.timeoutActions.pause },
            { value: 'kill', label: t.sandboxes.timeoutActions.kill },
          ]}
        />
      </div>
      <Textarea
        label={t.sandboxes.metadataField}
        description={t.sandboxes.metadataHint}
        rows={2}
        value={metadata}
        onChange={event => setMetadata(event.currentTarget.value)}
      />
      <Checkbox
        size="xs"
        label={t.sandboxes.internet}
        checked={internet}
        onChange={event => setInternet(event.currentTarget.checked)}
      />
      <MoreFields of={more} set={next => setMore(old => ({ ...old, ...next }))} />
    </Dialog>
  )
}

function MoreFields({ of: more, set }: { of: More; set: (next: Partial<More>) => void }) {
  const nets = useQuery(networks).data ?? []
  const disks = useQuery(volumes).data ?? []
  const choices = (names: string[]) => [{ value: '', label: t.parts.none }, ...names.map(value => ({ value, label: value }))]
  const text = (name: keyof More, label: string, hint?: string) => (
    <TextInput
      label={label}
      placeholder={hint}
      value={more[name]}
      onChange={event => set({ [name]: event.currentTarget.value })}
    />
  )
  return (
    <details className="extra">
      <summary>{t.parts.more}</summary>
      <div className="form">
        {text('image', t.sandboxes.imageName, 'python:3.13')}
        <div className="pair">
          {text('cpu', t.sandboxes.cpu, t.sandboxes.templateDefault)}
          {text('memory', t.sandboxes.memory, t.sandboxes.templateDefault)}
        </div>
        {text('gpus', t.sandboxes.gpus, t.sandboxes.templateDefault)}
        <div className="pair">
          <NativeSelect
            size="xs"
            label={t.sandboxes.inNetwork}
            value={more.network}
            onChange={event => set({ network: event.currentTarget.value })}
            data={choices(nets.map(item => item.name))}
          />
          {more.network && text('name', t.sandboxes.hostname)}
        </div>
        <div className="pair">
          <NativeSelect
            size="xs"
            label={t.sandboxes.volume}
            value={more.volume}
            onChange={event => set({ volume: event.currentTarget.value })}
            data={choices(disks.map(item => item.name))}
          />
          {more.volume && text('path', t.sandboxes.volumePath)}
        </div>
      </div>
    </details>
  )
}
