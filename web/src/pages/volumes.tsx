import { Button } from '@mantine/core'
import { IconArrowsDiagonal, IconCopy, IconPlug, IconTrash, IconTruck } from '@tabler/icons-react'
import { useQuery } from '@tanstack/react-query'
import { Link, useNavigate } from '@tanstack/react-router'
import { useState } from 'react'
import { api, forProject, type Schema, unwrap } from '../api/client'
import { usePermissions } from '../api/me'
import { useNodeNames } from '../api/names'
import { storageClasses, volumes } from '../api/queries'
import { RelativeTime } from '../parts/age'
import { confirmAction } from '../parts/confirm'
import { Form } from '../parts/form'
import { quote, shell, size } from '../parts/format'
import { parseSize, sizeArgument } from '../parts/input'
import { Listing } from '../parts/listing'
import { Empty } from '../parts/message'
import type { Column } from '../parts/table'
import { usePageSearch } from '../search'
import { t } from '../text'
import { Classes } from './volume/classes'
import { CopyForm, HostForm, MountForm, MoveForm, ResizeForm } from './volume/forms'
import { VolumeTabs } from './volume/tabs'

type Volume = Schema<'Volume'>

const remove = (volume: Volume) =>
  confirmAction({
    title: t.volumes.removeTitle(volume.name),
    text: volume.host_path ? t.volumes.removeHostText(volume.host_path) : t.volumes.removeText,
    verb: t.volumes.remove,
    done: t.volumes.removed(volume.name),
    command: shell`cloister volume rm ${volume.name}`,
    kinds: ['volumes'],
    run: () => unwrap(api.DELETE('/v1/volumes/{id}', { params: { path: { id: volume.id } }, ...forProject(volume) })),
  })

export function Volumes() {
  return usePageSearch().tab === 'classes' ? <Classes /> : <All />
}

function Users({ of: volume }: { of: Volume }) {
  if (volume.moving_to) return <span>{t.volumes.moving(volume.moving_to)}</span>
  if (!volume.mounted_by?.length) return <span className="soft">{t.volumes.notMounted}</span>
  return volume.mounted_by.map(id => (
    <Link key={id} to={`/sandboxes/${id}`} className="link">
      <code>{id}</code>{' '}
    </Link>
  ))
}

function All() {
  const can = usePermissions()
  const [doing, setDoing] = useState<{ what: 'resize' | 'copy' | 'move' | 'mount'; to: Volume }>()
  const done = () => setDoing(undefined)
  const search = usePageSearch()
  const navigate = useNavigate()
  const node = useNodeNames()
  const classes = useQuery({ ...storageClasses, enabled: can.view }).data ?? []
  const open = (what: string | undefined) => void navigate({ to: '.', search: (old: object) => ({ ...old, new: what }) } as never)
  const columns: Column<Volume>[] = [
    { name: t.volumes.name, cell: item => item.name, order: item => item.name },
    { name: t.volumes.class, width: '14%', cell: item => item.host_path ?? item.class, order: item => item.class },
    { name: t.volumes.node, width: '14%', phone: 'hide', cell: item => (item.node_id ? node(item.node_id) : '–') },
    { name: t.volumes.mounted, width: '26%', cell: item => <Users of={item} /> },
    {
      name: t.volumes.size,
      width: '100px',
      number: true,
      phone: 'side',
      cell: item => (item.size_bytes ? size(item.size_bytes) : '–'),
      order: item => item.size_bytes ?? 0,
    },
    {
      name: t.volumes.createdAt,
      width: '120px',
      number: true,
      cell: item => <RelativeTime at={item.created_at} />,
      order: item => item.created_at,
    },
  ]
  return (
    <Listing
      title={t.volumes.title}
      from={useQuery(volumes)}
      columns={columns}
      id={item => item.id}
      texts={item => [item.name, item.id, item.host_path ?? item.class, ...(item.mounted_by ?? [])]}
      filters={<VolumeTabs chosen="" />}
      actions={
        can.use && (
          <>
            {can.adminCluster && (
              <Button variant="default" onClick={() => open('host')}>
                {t.volumes.offer}
              </Button>
            )}
            <Button onClick={() => open('volume')}>{t.volumes.create}</Button>
          </>
        )
      }
      rowActions={
        can.use
          ? item =>
              [
                { name: t.volumes.mount, icon: IconPlug, run: () => setDoing({ what: 'mount', to: item }) },
                !item.host_path && { name: t.volumes.copy, icon: IconCopy, run: () => setDoing({ what: 'copy', to: item }) },
                item.size_bytes && {
                  name: t.volumes.resize,
                  icon: IconArrowsDiagonal,
                  run: () => setDoing({ what: 'resize', to: item }),
                },
                can.operateCluster &&
                  !item.host_path &&
                  item.node_id && { name: t.volumes.move, icon: IconTruck, run: () => setDoing({ what: 'move', to: item }) },
                { name: t.volumes.remove, icon: IconTrash, run: () => remove(item) },
              ].map(
                action =>
                  action && (
                    <button
                      key={action.name}
                      type="button"
                      className="icon"
                      aria-label={`${action.name} ${item.name}`}
                      title={action.name}
                      onClick={action.run}
                    >
                      <action.icon size={15} />
                    </button>
                  ),
              )
          : undefined
      }
      empty={
        <Empty
          title={t.volumes.none}
          hint={t.volumes.noneHint}
          command={t.volumes.command}
          create={can.use && t.volumes.create}
        />
      }
    >
      {doing?.what === 'resize' && <ResizeForm volume={doing.to} close={done} />}
      {doing?.what === 'copy' && <CopyForm volume={doing.to} close={done} />}
      {doing?.what === 'move' && <MoveForm volume={doing.to} close={done} />}
      {doing?.what === 'mount' && <MountForm volume={doing.to} close={done} />}
      {search.new === 'host' && <HostForm close={() => open(undefined)} />}
      {search.new && search.new !== 'host' && (
        <Form
          title={t.volumes.create}
          verb={t.volumes.create}
          fields={[
            { name: 'name', label: t.volumes.name, required: true },
            { name: 'size', label: t.volumes.size, hint: t.volumes.sizeHint },
            {
              name: 'class',
              label: t.volumes.class,
              kind: 'choice',
              choices: [['', t.volumes.defaultClass], ...classes.map(item => [item.name, item.name] as [string, string])],
            },
            { name: 'shared', label: t.volumes.shared, kind: 'check' },
          ]}
          command={values =>
            shell`cloister volume create ${values.name || 'NAME'}` +
            (values.size ? ` --size ${quote(sizeArgument(values.size))}` : '') +
            (values.class ? ` --class ${quote(values.class)}` : '') +
            (values.shared ? ' --shared' : '')
          }
          run={values =>
            unwrap(
              api.POST('/v1/volumes', {
                body: {
                  name: values.name?.trim() ?? '',
                  class: values.class || undefined,
                  shared: values.shared === 'yes' || undefined,
                  size_bytes: parseSize(values.size ?? ''),
                },
              }),
            )
          }
          done={item => t.volumes.created(item.name)}
          kinds={['volumes']}
          close={() => open(undefined)}
        />
      )}
    </Listing>
  )
}
