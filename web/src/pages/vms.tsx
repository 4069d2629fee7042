import { Button } from '@mantine/core'
import { IconPlayerPlay, IconPower, IconTrash } from '@tabler/icons-react'
import { useQuery } from '@tanstack/react-query'
import { Link, useNavigate } from '@tanstack/react-router'
import { lazy, Suspense } from 'react'
import { usePermissions } from '../api/me'
import { useNodeNames } from '../api/names'
import { images, orphanVMs, vms } from '../api/queries'
import { RelativeTime } from '../parts/age'
import { size } from '../parts/format'
import { Listing } from '../parts/listing'
import { Empty } from '../parts/message'
import { Page } from '../parts/page'
import type { Column } from '../parts/table'
import { Choices } from '../parts/tabs'
import { usePageSearch } from '../search'
import { t } from '../text'
import { power, powerAll, remove, removeAll, type VM } from './vm/actions'
import { Screens } from './vm/screens'
import { VMState } from './vm/state'

const NewVM = lazy(() => import('./vm/new'))
const Orphans = lazy(() => import('./vm/orphans'))

export function VMs() {
  const search = usePageSearch()
  const navigate = useNavigate()
  const can = usePermissions()
  const node = useNodeNames()
  const found = useQuery(vms)
  const orphans = useQuery({ ...orphanVMs, enabled: can.operateCluster }).data ?? []
  const open = (what: string | undefined) => void navigate({ to: '.', search: (old: object) => ({ ...old, new: what }) } as never)
  const columns: Column<VM>[] = [
    { name: t.vms.name, cell: item => item.name, order: item => item.name },
    { name: t.vms.state, width: '104px', phone: 'side', cell: item => <VMState vm={item} />, order: item => item.state },
    { name: t.vms.image, width: '10%', cell: item => item.image || item.isos?.[0], order: item => item.image },
    { name: t.vms.address, width: '12%', phone: 'hide', cell: item => item.network_address ?? item.addresses?.[0] ?? '–' },
    { name: t.vms.owner, width: '8%', phone: 'hide', cell: item => item.owner ?? '–', order: item => item.owner ?? '' },
    {
      name: t.vms.node,
      width: '9%',
      cell: item => (item.node_id ? node(item.node_id) : '–'),
      order: item => node(item.node_id ?? ''),
    },
    { name: t.vms.cpus, width: '68px', number: true, phone: 'hide', cell: item => item.cpus, order: item => item.cpus },
    {
      name: t.vms.memory,
      width: '84px',
      number: true,
      phone: 'hide',
      cell: item => size(item.memory_bytes),
      order: item => item.memory_bytes,
    },
    {
      name: t.vms.disk,
      width: '84px',
      number: true,
      phone: 'hide',
      cell: item => size(item.disk_bytes),
      order: item => item.disk_bytes,
    },
    {
      name: t.vms.createdAt,
      width: '104px',
      number: true,
      cell: item => <RelativeTime at={item.created_at} />,
      order: item => item.created_at,
    },
  ]
  const screens = search.tab === 'screens'
  const orphaned = search.tab === 'orphans' && orphans.length > 0
  const views = (
    <Choices
      name={t.vms.view}
      field="tab"
      chosen={orphaned ? 'orphans' : screens ? 'screens' : ''}
      of={[
        { value: '', name: t.vms.list },
        { value: 'screens', name: t.vms.screens },
        ...(orphans.length > 0 ? [{ value: 'orphans', name: `${t.vms.orphans} (${orphans.length})` }] : []),
      ]}
    />
  )
  if (orphaned)
    return (
      <Page title={t.vms.title} below={views}>
        <Suspense>
          <Orphans of={orphans} />
        </Suspense>
      </Page>
    )
  return (
    <Listing
      title={t.vms.title}
      from={found}
      columns={columns}
      id={item => item.id}
      to={item => ({ to: `/vms/${item.id}` })}
      texts={item => [
        item.name,
        item.id,
        item.image,
        item.state,
        node(item.node_id ?? ''),
        item.created_by,
        item.owner,
        item.network_address,
      ]}
      keep={item => (!search.state || item.state === search.state) && (!search.node || item.node_id === search.node)}
      filters={
        <>
          {views}
          {search.state && (
            <Link to="." search={(old: object) => ({ ...old, state: undefined })} className="label" title={t.parts.clear}>
              {t.parts.states[search.state]} ×
            </Link>
          )}
        </>
      }
      actions={can.use && <Button onClick={() => open('vm')}>{t.vms.create}</Button>}
      instead={screens ? rows => <Screens of={rows} /> : undefined}
      rowActions={can.use ? item => <Actions vm={item} /> : undefined}
      bulkActions={can.use ? (all, clear) => <BulkActions of={all} clear={clear} /> : undefined}
      empty={<NoVMs />}
    >
      {search.new && (
        <Suspense>
          <NewVM close={() => open(undefined)} />
        </Suspense>
      )}
    </Listing>
  )
}

/** The empty list offers the next step: an image, or a VM once there is an image. */
function NoVMs() {
  const can = usePermissions()
  if (useQuery(images).data?.length !== 0)
    return <Empty title={t.vms.none} hint={t.vms.noneHint} create={can.use && t.vms.create} />
  return (
    <Empty title={t.vms.none} hint={t.vms.noImage} command="cloister image add debian-12">
      {can.use && (
        <Button renderRoot={props => <Link {...props} to="/images" search={{ new: 'image' }} />}>{t.vms.toImages}</Button>
      )}
    </Empty>
  )
}

const isOn = (vm: VM) => vm.state === 'running' || vm.state === 'paused'

/** Actions for the selected VMs. Each button affects only the VMs in a suitable state. */
function BulkActions({ of: all, clear }: { of: VM[]; clear: () => void }) {
  const on = all.filter(isOn)
  const off = all.filter(item => item.state === 'stopped' || item.state === 'crashed')
  return (
    <>
      {off.length > 0 && (
        <Button variant="default" onClick={() => void powerAll(off, 'start').then(clear)}>
          {t.vms.start}
        </Button>
      )}
      {on.length > 0 && (
        <Button variant="default" onClick={() => void powerAll(on, 'stop').then(clear)}>
          {t.vms.stop}
        </Button>
      )}
      <Button color="red" onClick={() => removeAll(all, clear)}>
        {t.vms.remove}
      </Button>
    </>
  )
}

function Actions({ vm }: { vm: VM }) {
  const on = isOn(vm)
  const name = on ? t.vms.stop : t.vms.start
  return (
    <>
      <button
        type="button"
        className="icon"
        aria-label={`${name} ${vm.name}`}
        title={name}
        onClick={() => void power(vm, on ? 'stop' : 'start')}
      >
        {on ? <IconPower size={15} /> : <IconPlayerPlay size={15} />}
      </button>
      <button
        type="button"
        className="icon"
        aria-label={`${t.vms.remove} ${vm.name}`}
        title={t.vms.remove}
        onClick={() => remove(vm)}
      >
        <IconTrash size={15} />
      </button>
    </>
  )
}
