import { useQuery } from '@tanstack/react-query'
import { Link, useNavigate } from '@tanstack/react-router'
import { useState } from 'react'
import { api, type Schema, unwrap } from '../../api/client'
import { usePermissions } from '../../api/me'
import { images, networks, nodes } from '../../api/queries'
import { Command } from '../../parts/copy'
import { InfoDialog } from '../../parts/dialog'
import { type Field, Form, type Values } from '../../parts/form'
import { flag, quote } from '../../parts/format'
import { lines, numberArgument, parseNumber, parseSize, sizeArgument } from '../../parts/input'
import { t } from '../../text'
import { kinds } from './actions'
import { discFields, discsOf } from './disk-forms'
import { egressFields, egressFlags, egressOf } from './security-forms'

const command = (values: Values) =>
  [
    `cloister vm create ${quote(values.name || 'NAME')}`,
    ...['image', 'node', 'firmware', 'devices', 'network', 'placement'].map(name => flag(name, values[name])),
    ...discsOf(values).map(name => flag('iso', name)),
    flag('cpus', numberArgument(values.cpus ?? ''), '2'),
    flag('memory', sizeArgument(values.memory ?? ''), '2GiB'),
    flag('disk', sizeArgument(values.disk ?? '')),
    flag('user', values.user, 'user'),
    lines(values.keys).length ? ' --ssh-key ~/.ssh/id_ed25519.pub' : '',
    flag('user-data', values.userData && 'user-data.yaml'),
    ...['autostart', 'tpm', 'closed-ports', 'off'].map(name => (values[name] ? ` --${name}` : '')),
    egressFlags(values),
  ].join('')

const named = (all: { name: string }[]) => all.map((item): [string, string] => [item.name, item.name])

/** Returns the fields behind "Advanced options". A field with a value stays visible. */
function advancedFields(nets: { name: string }[]): Field[] {
  const choice = (name: string, label: string, choices: [string, string][]): Field => ({
    name,
    label,
    kind: 'choice',
    half: true,
    choices,
  })
  const fields: Field[] = [
    choice('firmware', t.vms.firmware, Object.entries(t.vms.firmwares)),
    choice('devices', t.vms.devices, Object.entries(t.vms.profiles)),
    choice('network', t.vms.network, [['', t.parts.none], ...named(nets)]),
    choice('placement', t.vms.strategy, Object.entries(t.vms.strategies)),
    { name: 'tpm', label: t.vms.tpm, kind: 'check' },
    { name: 'closed-ports', label: t.vms.closePorts, hint: t.vms.portsClosed, kind: 'check' },
    { name: 'off', label: t.vms.createOff, kind: 'check' },
    { name: 'userData', label: t.vms.userData, kind: 'lines' },
    ...egressFields(),
  ]
  return fields.map(field => ({ ...field, when: values => !!(values.advanced || values[field.name]) }))
}

export default function NewVM({ close }: { close: () => void }) {
  const navigate = useNavigate()
  const can = usePermissions()
  const [created, setCreated] = useState<Schema<'CreatedVM'>>()
  const disks = useQuery(images).data
  const nodeList = useQuery({ ...nodes, enabled: can.viewCluster }).data?.filter(item => item.engines.includes('qemu')) ?? []
  const ready = disks?.filter(item => item.state === 'ready') ?? []
  const nets = useQuery(networks).data ?? []
  const hasDiscs = ready.some(item => item.kind)
  const sources = named(ready.filter(item => !item.kind))
  if (hasDiscs) sources.push(['', t.vms.blankDisk], ...named(ready.filter(item => item.kind === 'hybrid-iso')))
  if (created)
    return (
      <InfoDialog
        title={t.vms.passwordTitle(created.name)}
        close={() => void navigate({ to: `/vms/${created.id}`, search: { tab: 'screen' } } as never)}
      >
        <p>{t.vms.passwordText}</p>
        <div>
          <span className="small soft">{`${t.vms.user}: ${created.user}`}</span>
          <Command text={created.password ?? ''} />
        </div>
      </InfoDialog>
    )
  if (disks && ready.length === 0)
    return (
      <InfoDialog title={t.vms.create} close={close}>
        <p>{t.vms.noImage}</p>
        <p>
          <Link to="/images" search={{ new: 'image' }}>
            {t.vms.toImages}
          </Link>
        </p>
      </InfoDialog>
    )
  if (!disks) return null
  return (
    <Form
      title={t.vms.create}
      verb={t.vms.create}
      fields={[
        { name: 'name', label: t.vms.name, required: true },
        { name: 'image', label: t.vms.image, kind: 'choice', half: true, choices: sources },
        ...(nodeList.length > 0
          ? [
              {
                name: 'node',
                label: t.vms.placement,
                kind: 'choice' as const,
                half: true,
                choices: [['', t.vms.automatic], ...nodeList.map(item => [item.name, item.name])] as [string, string][],
              },
            ]
          : []),
        ...(hasDiscs ? discFields(ready) : []),
        { name: 'cpus', label: t.vms.cpus, value: '2', half: true },
        { name: 'memory', label: t.vms.memory, value: '2GiB', half: true },
        { name: 'disk', label: t.vms.disk, hint: t.vms.diskHint },
        { name: 'user', label: t.vms.user, hint: t.vms.userHint, value: 'user', when: values => !!values.image },
        { name: 'keys', label: t.vms.key, hint: t.vms.keyHint, kind: 'lines', when: values => !!values.image },
        { name: 'autostart', label: t.vms.auto, kind: 'check' },
        { name: 'advanced', label: t.vms.advanced, kind: 'check' },
        ...advancedFields(nets),
      ]}
      command={command}
      run={values =>
        unwrap(
          api.POST('/v1/vms', {
            body: {
              name: values.name?.trim() ?? '',
              image: values.image ?? '',
              node: values.node || undefined,
              cpus: parseNumber(values.cpus ?? ''),
              memory_bytes: parseSize(values.memory ?? ''),
              disk_bytes: parseSize(values.disk ?? ''),
              user: values.user || undefined,
              ssh_keys: lines(values.keys),
              auto_start: !!values.autostart,
              isos: discsOf(values),
              firmware: values.firmware,
              devices: values.devices,
              tpm: !!values.tpm,
              off: !!values.off,
              closed_ports: !!values['closed-ports'],
              placement: (values.placement || undefined) as Schema<'CreateVM'>['placement'],
              metadata: values.network ? { 'cloister.dev/network': values.network } : undefined,
              user_data: values.userData,
              egress: egressFlags(values) ? egressOf(values) : undefined,
            },
          }),
        )
      }
      done={item => t.vms.created(item.name)}
      kinds={kinds}
      after={item => {
        if (item.password) setCreated(item)
        else void navigate({ to: `/vms/${item.id}` })
        return 'stay'
      }}
      close={close}
    />
  )
}
