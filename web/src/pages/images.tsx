import { Button } from '@mantine/core'
import { IconDownload, IconTrash } from '@tabler/icons-react'
import { useQuery } from '@tanstack/react-query'
import { useNavigate } from '@tanstack/react-router'
import { api, apiUrl, forProject, type Schema, unwrap } from '../api/client'
import { usePermissions } from '../api/me'
import { images } from '../api/queries'
import { RelativeTime } from '../parts/age'
import { confirmAction } from '../parts/confirm'
import { percent, shell, size } from '../parts/format'
import { Listing } from '../parts/listing'
import { Empty } from '../parts/message'
import { State } from '../parts/state'
import type { Column } from '../parts/table'
import { usePageSearch } from '../search'
import { t } from '../text'
import { AddImage } from './image/add'

type Image = Schema<'DiskImage'>

const columns: Column<Image>[] = [
  { name: t.images.name, cell: image => image.name, order: image => image.name },
  {
    name: t.images.state,
    width: '30%',
    phone: 'side',
    order: image => image.state,
    cell: image => (
      <State is={image.state}>
        {image.state === 'making' && image.progress
          ? `${t.parts.states.making} ${percent(image.progress)}`
          : image.reason
            ? `${t.parts.states[image.state]}: ${image.reason}`
            : undefined}
      </State>
    ),
  },
  {
    name: t.images.type,
    width: '110px',
    cell: image => (image.kind ? t.images.iso : image.firmware?.startsWith('uefi') ? t.images.uefiDisk : t.images.disk),
  },
  {
    name: t.images.size,
    width: '100px',
    number: true,
    cell: image => (image.bytes ? size(image.bytes) : '–'),
    order: image => image.bytes,
  },
  {
    name: t.images.diskSize,
    width: '100px',
    number: true,
    phone: 'hide',
    cell: image => (image.disk_bytes ? size(image.disk_bytes) : '–'),
    order: image => image.disk_bytes,
  },
  {
    name: t.images.created,
    width: '120px',
    number: true,
    cell: image => <RelativeTime at={image.created_at} />,
    order: image => image.created_at,
  },
]

const remove = (image: Image) =>
  confirmAction({
    title: t.images.removeTitle(image.name),
    text: t.images.removeText,
    verb: t.images.remove,
    done: t.images.removed(image.name),
    command: shell`cloister image rm ${image.name}`,
    kinds: ['images'],
    run: () => unwrap(api.DELETE('/v1/images/{id}', { params: { path: { id: image.name } }, ...forProject(image) })),
  })

export function Images() {
  const can = usePermissions()
  const search = usePageSearch()
  const navigate = useNavigate()
  const open = (what: string | undefined) => void navigate({ to: '.', search: (old: object) => ({ ...old, new: what }) } as never)
  return (
    <Listing
      title={t.images.title}
      from={useQuery({
        ...images,
        refetchInterval: found => (found.state.data?.some(item => item.state === 'making') ? 1000 : false),
      })}
      columns={columns}
      id={item => item.name}
      texts={item => [item.name, item.state, item.digest, item.created_by]}
      actions={can.use && <Button onClick={() => open('image')}>{t.images.add}</Button>}
      rowActions={
        can.use
          ? item => (
              <>
                {item.state === 'ready' && (
                  <a
                    className="icon"
                    download
                    href={apiUrl(`/v1/images/${item.name}/export`, { project: item.project })}
                    aria-label={`${t.images.export} ${item.name}`}
                    title={t.images.export}
                  >
                    <IconDownload size={15} />
                  </a>
                )}
                <button
                  type="button"
                  className="icon"
                  aria-label={`${t.images.remove} ${item.name}`}
                  title={t.images.remove}
                  onClick={() => remove(item)}
                >
                  <IconTrash size={15} />
                </button>
              </>
            )
          : undefined
      }
      empty={<Empty title={t.images.none} hint={t.images.noneHint} command={t.images.command} create={can.use && t.images.add} />}
    >
      {search.new && <AddImage close={() => open(undefined)} />}
    </Listing>
  )
}
