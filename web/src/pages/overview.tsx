import { useQuery } from '@tanstack/react-query'
import { Link } from '@tanstack/react-router'
import { lazy, Suspense } from 'react'
import type { Schema } from '../api/client'
import { usePermissions } from '../api/me'
import { events, nodes, status, vms } from '../api/queries'
import { Command } from '../parts/copy'
import { cores, percent, size, stateName } from '../parts/format'
import { Load } from '../parts/load'
import { Meter, Page, Panel } from '../parts/page'
import { State } from '../parts/state'
import { Timeline } from '../parts/timeline'
import { t } from '../text'
import { Attention } from './overview/attention'
import '../styles/overview.css'

const Utilization = lazy(() => import('./node/utilization'))

/** The dashboard: problems, measured use and workloads. */
export function Overview() {
  const can = usePermissions()
  const found = useQuery({ ...status, refetchInterval: 5000 }) // no event reports waiting creates
  const latest = useQuery({ ...events({ limit: 8 }), enabled: can.view })
  return (
    <Page title={t.overview.title}>
      <Load from={found}>
        {now => (
          <div className="panels overview">
            <Attention status={now} />
            {can.viewCluster && (
              <Suspense>
                <Utilization />
                <Nodes />
              </Suspense>
            )}
            <Panel title={t.overview.sandboxes} side={<Total of={now.sandboxes} />}>
              <States of={now.sandboxes} to="/sandboxes" />
            </Panel>
            {can.view && <VMs />}
            {now.capacity.memory_bytes > 0 && <Capacity status={now} />}
            {now.templates > 0 && Object.keys(now.sandboxes).length === 0 && can.adminCluster && (
              <Panel title={t.overview.first}>
                <div className="form">
                  <p className="soft">{t.overview.firstText}</p>
                  <Command text={t.overview.firstCommand} />
                </div>
              </Panel>
            )}
            {latest.data && latest.data.length > 0 && (
              <Panel
                title={t.overview.latest}
                wide
                side={
                  <Link className="link" to="/events">
                    {t.overview.allEvents}
                  </Link>
                }
              >
                <Timeline of={latest.data} where />
              </Panel>
            )}
          </div>
        )}
      </Load>
    </Page>
  )
}

const order = [
  'running',
  'creating',
  'resuming',
  'migrating',
  'pausing',
  'paused',
  'suspended',
  'stopping',
  'stopped',
  'failed',
  'crashed',
  'lost',
  'unknown',
]

function Total({ of: counts }: { of: Record<string, number> }) {
  return (
    <span className="soft">
      {Object.values(counts)
        .reduce((sum, item) => sum + item, 0)
        .toLocaleString()}
    </span>
  )
}

function States({ of: counts, to }: { of: Record<string, number>; to: string }) {
  const shown = Object.entries(counts)
    .filter(([, count]) => count > 0)
    .toSorted(([a], [b]) => order.indexOf(a) - order.indexOf(b))
  if (shown.length === 0) return <p className="soft">{t.overview.none}</p>
  return (
    <ul className="counts">
      {shown.map(([state, count]) => (
        <li key={state}>
          <Link to={to} search={{ state }}>
            <State is={state}>{stateName(state)}</State>
            <span>{count.toLocaleString()}</span>
          </Link>
        </li>
      ))}
    </ul>
  )
}

function VMs() {
  const all = useQuery(vms).data
  if (!all?.length) return null
  const counts: Record<string, number> = {}
  for (const item of all) counts[item.state] = (counts[item.state] ?? 0) + 1
  return (
    <Panel title={t.overview.vms} side={<Total of={counts} />}>
      <States of={counts} to="/vms" />
    </Panel>
  )
}

function Capacity({ status: { capacity, allocated, room } }: { status: Schema<'Status'> }) {
  const rows = [
    {
      name: t.overview.cpu,
      used: allocated.milli_cpu,
      all: capacity.milli_cpu,
      show: cores,
    },
    { name: t.overview.memory, used: allocated.memory_bytes, all: capacity.memory_bytes, show: size },
    { name: t.overview.disk, used: allocated.disk_bytes, all: capacity.disk_bytes, show: size },
  ]
  if (capacity.gpus) rows.push({ name: t.overview.gpus, used: allocated.gpus ?? 0, all: capacity.gpus, show: String })
  return (
    <Panel title={t.overview.capacity}>
      <ul className="usage-bars">
        {rows.map(row => (
          <li key={row.name}>
            <span>{row.name}</span>
            <span className="soft">{t.parts.of(row.show(row.used), row.show(row.all))}</span>
            <Meter name={row.name} used={row.used} of={row.all} />
          </li>
        ))}
      </ul>
      {room?.limited_by && <p className="soft small">{t.overview.room(room.sandboxes, room.limited_by)}</p>}
    </Panel>
  )
}

/** Lists the nodes with the highest memory use. */
function Nodes() {
  const all = useQuery({ ...nodes, refetchInterval: 15_000 }).data
  if (!all?.length) return null
  const busiest = all.toSorted((a, b) => b.used_memory - a.used_memory).slice(0, 8)
  return (
    <Panel title={t.overview.nodes} wide side={<span className="soft">{t.parts.rows(busiest.length, all.length)}</span>}>
      <ul className="node-usage">
        {all
          .filter(item => busiest.includes(item))
          .map(item => (
            <li key={item.id}>
              <Link to={`/nodes/${item.id}`}>
                <State is={item.state}>{item.name}</State>
                <span className="soft small">{t.overview.workloads(item.sandboxes, item.vms ?? 0)}</span>
              </Link>
              <Share name={t.nodes.cpu} part={item.used_cpu} total={cores(item.machine.milli_cpu)} />
              <Share name={t.nodes.memory} part={item.used_memory} total={size(item.machine.memory_bytes)} />
              <Share name={t.nodes.disk} part={item.used_disk} total={size(item.machine.disk_bytes)} />
            </li>
          ))}
      </ul>
    </Panel>
  )
}

function Share({ name, part, total }: { name: string; part: number; total: string }) {
  return (
    <div>
      <span className="soft small">{`${name}: ${t.parts.of(percent(part), total)}`}</span>
      <Meter name={name} used={part} of={1} />
    </div>
  )
}
