import { Button } from '@mantine/core'
import { useQuery } from '@tanstack/react-query'
import { lazy, Suspense, useState } from 'react'
import type { Schema } from '../api/client'
import { usePermissions } from '../api/me'
import { nodes } from '../api/queries'
import { percent } from '../parts/format'
import { Listing } from '../parts/listing'
import { Empty } from '../parts/message'
import { Labels, Meter } from '../parts/page'
import { State } from '../parts/state'
import type { Column } from '../parts/table'
import { t } from '../text'
import '../styles/nodes.css'

const Join = lazy(() => import('./node/join'))

type Node = Schema<'Node'>

function Use({ name, part }: { name: string; part: number }) {
  return (
    <span className="use">
      <Meter name={name} used={part} of={1} />
      {percent(part)}
    </span>
  )
}

const columns: Column<Node>[] = [
  { name: t.nodes.name, cell: node => node.name, order: node => node.name },
  { name: t.nodes.state, width: '110px', phone: 'side', cell: node => <State is={node.state} />, order: node => node.state },
  {
    name: t.nodes.sandboxes,
    width: '100px',
    number: true,
    cell: node => node.sandboxes.toLocaleString(),
    order: node => node.sandboxes,
  },
  { name: t.nodes.vms, width: '64px', number: true, phone: 'hide', cell: node => node.vms ?? 0, order: node => node.vms ?? 0 },
  {
    name: t.nodes.cpu,
    width: '116px',
    phone: 'hide',
    cell: node => <Use name={t.nodes.cpu} part={node.used_cpu} />,
    order: node => node.used_cpu,
  },
  {
    name: t.nodes.memory,
    width: '116px',
    phone: 'hide',
    cell: node => <Use name={t.nodes.memory} part={node.used_memory} />,
    order: node => node.used_memory,
  },
  {
    name: t.nodes.disk,
    width: '116px',
    phone: 'hide',
    cell: node => <Use name={t.nodes.disk} part={node.used_disk} />,
    order: node => node.used_disk,
  },
  { name: t.nodes.version, width: '90px', phone: 'below', cell: node => node.version },
  { name: t.nodes.address, width: '11%', phone: 'hide', cell: node => node.address?.replace(/:\d+$/, '') ?? '–' },
  { name: t.nodes.labels, width: '10%', phone: 'hide', cell: node => <Labels of={node.labels} own /> },
]

export function Nodes() {
  const can = usePermissions()
  const [joining, setJoining] = useState(false)
  return (
    <Listing
      title={t.nodes.title}
      from={useQuery({ ...nodes, refetchInterval: 5000 })}
      columns={columns}
      id={item => item.id}
      to={item => ({ to: `/nodes/${item.id}` })}
      texts={item => [
        item.name,
        item.id,
        item.state,
        item.address,
        item.version,
        ...Object.entries(item.labels ?? {}).map(pair => pair.join('=')),
      ]}
      actions={can.adminCluster && <Button onClick={() => setJoining(true)}>{t.nodes.add}</Button>}
      empty={
        <Empty title={t.nodes.none} hint={t.nodes.noneHint} command="cloister token create">
          {can.adminCluster && <Button onClick={() => setJoining(true)}>{t.parts.addFirst}</Button>}
        </Empty>
      }
    >
      {joining && (
        <Suspense>
          <Join close={() => setJoining(false)} />
        </Suspense>
      )}
    </Listing>
  )
}
