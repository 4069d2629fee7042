import { useQuery } from '@tanstack/react-query'
import { api, forProject, type Schema, unwrap } from '../../api/client'
import { nodes } from '../../api/queries'
import { Form } from '../../parts/form'
import { quote, shell, size } from '../../parts/format'
import { parseSize, sizeArgument } from '../../parts/input'
import { t } from '../../text'

type Props = { volume: Schema<'Volume'>; close: () => void }

const kinds = ['volumes']

export function ResizeForm({ volume, close }: Props) {
  return (
    <Form
      title={`${t.volumes.resize}: ${volume.name}`}
      text={t.volumes.resizeText}
      verb={t.volumes.resize}
      fields={[{ name: 'size', label: t.volumes.size, value: size(volume.size_bytes ?? 0).replace(' ', ''), required: true }]}
      command={values => shell`cloister volume resize ${volume.name} ${sizeArgument(values.size ?? '') || 'SIZE'}`}
      run={values =>
        unwrap(
          api.PATCH('/v1/volumes/{id}', {
            params: { path: { id: volume.id } },
            body: { size_bytes: parseSize(values.size ?? '') ?? 0 },
            ...forProject(volume),
          }),
        )
      }
      done={t.volumes.resized(volume.name)}
      kinds={kinds}
      close={close}
    />
  )
}

/** Clones a volume, or takes a read-only snapshot of it. */
export function CopyForm({ volume, close }: Props) {
  return (
    <Form
      title={`${t.volumes.copy}: ${volume.name}`}
      text={t.volumes.copyText}
      verb={t.volumes.copy}
      fields={[
        { name: 'name', label: t.volumes.name, value: `${volume.name}-2`, required: true },
        { name: 'snapshot', label: t.volumes.asSnapshot, kind: 'check' },
      ]}
      command={values =>
        values.snapshot
          ? `${shell`cloister volume snapshot ${volume.name}`} --name ${quote(values.name || 'NAME')}`
          : shell`cloister volume clone ${volume.name} ${values.name || 'NAME'}`
      }
      run={values =>
        unwrap(
          api.POST('/v1/volumes', {
            body: { name: values.name?.trim() ?? '', from: volume.name, snapshot: values.snapshot === 'yes' || undefined },
            ...forProject(volume),
          }),
        )
      }
      done={created => t.volumes.created(created.name)}
      kinds={kinds}
      close={close}
    />
  )
}

export function MoveForm({ volume, close }: Props) {
  const all = useQuery(nodes).data?.filter(each => each.id !== volume.node_id) ?? []
  return (
    <Form
      title={`${t.volumes.move}: ${volume.name}`}
      text={t.volumes.moveText}
      verb={t.volumes.move}
      fields={[
        {
          name: 'node',
          label: t.volumes.node,
          kind: 'choice',
          choices: [['', t.volumes.automatic], ...all.map(each => [each.name, each.name] as [string, string])],
        },
      ]}
      command={values => shell`cloister volume move ${volume.name}` + (values.node ? ` --node ${quote(values.node)}` : '')}
      run={values =>
        unwrap(
          api.POST('/v1/volumes/{id}/move', { params: { path: { id: volume.id } }, body: { node: values.node || undefined } }),
        )
      }
      done={t.volumes.moveStarted(volume.name)}
      kinds={kinds}
      close={close}
    />
  )
}

/** Offers an existing directory of the hosts as a volume. */
export function HostForm({ close }: Pick<Props, 'close'>) {
  const all = useQuery(nodes).data ?? []
  return (
    <Form
      title={t.volumes.offer}
      text={t.volumes.offerText}
      verb={t.volumes.create}
      fields={[
        { name: 'name', label: t.volumes.name, required: true },
        { name: 'path', label: t.volumes.hostPath, hint: t.volumes.hostPathHint, required: true },
        {
          name: 'node',
          label: t.volumes.node,
          kind: 'choice',
          choices: [['', t.volumes.everyNode], ...all.map(each => [each.name, each.name] as [string, string])],
        },
        { name: 'owner', label: t.volumes.owner, hint: t.volumes.ownerHint },
        { name: 'readOnly', label: t.volumes.readOnly, kind: 'check' },
      ]}
      command={values =>
        shell`cloister volume create ${values.name || 'NAME'}` +
        ` --host-path ${quote(values.path || 'DIR')}` +
        (values.node ? ` --node ${quote(values.node)}` : '') +
        (values.owner ? ` --owner ${quote(values.owner)}` : '') +
        (values.readOnly ? ' --read-only' : '')
      }
      run={values =>
        unwrap(
          api.POST('/v1/volumes', {
            body: {
              name: values.name?.trim() ?? '',
              host_path: values.path,
              node: values.node || undefined,
              owner: values.owner?.trim() || undefined,
              read_only: values.readOnly === 'yes' || undefined,
            },
          }),
        )
      }
      done={created => t.volumes.created(created.name)}
      kinds={kinds}
      close={close}
    />
  )
}

/** Mounts a volume in a running sandbox. */
export function MountForm({ volume, close }: Props) {
  const mountOf = (values: Record<string, string | undefined>) => ({
    volume: volume.name,
    path: values.path?.trim() ?? '',
    sub_path: values.subPath?.trim() || undefined,
    read_only: values.readOnly === 'yes' || undefined,
  })
  return (
    <Form
      title={`${t.volumes.mount}: ${volume.name}`}
      text={t.volumes.mountText}
      verb={t.volumes.mount}
      fields={[
        { name: 'sandbox', label: t.volumes.sandbox, required: true },
        { name: 'path', label: t.sandboxes.volumePath, value: '/data', required: true },
        { name: 'subPath', label: t.volumes.subPath, hint: t.volumes.subPathHint },
        { name: 'readOnly', label: t.volumes.readOnly, kind: 'check', value: volume.read_only || volume.snapshot ? 'yes' : '' },
      ]}
      command={values => shell`cloister sandbox mount ${values.sandbox || 'ID'} ${mountArgument(mountOf(values))}`}
      run={values =>
        unwrap(
          api.POST('/v1/sandboxes/{id}/mounts', {
            params: { path: { id: values.sandbox?.trim() ?? '' } },
            body: mountOf(values),
            ...forProject(volume),
          }),
        )
      }
      done={t.volumes.mountDone(volume.name)}
      kinds={[...kinds, 'sandboxes']}
      close={close}
    />
  )
}

const mountArgument = (mount: Schema<'VolumeMount'>) =>
  `${mount.volume}${mount.sub_path ? `/${mount.sub_path}` : ''}:${mount.path}${mount.read_only ? ':ro' : ''}`
