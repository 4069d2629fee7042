import { Button, Menu } from '@mantine/core'
import { useQuery } from '@tanstack/react-query'
import { Link, useNavigate, useParams } from '@tanstack/react-router'
import { useState } from 'react'
import { api, type Schema, unwrap } from '../api/client'
import { usePermissions } from '../api/me'
import { events, nodes } from '../api/queries'
import { act } from '../parts/act'
import { RelativeTime } from '../parts/age'
import { confirmAction } from '../parts/confirm'
import { Command, Copied } from '../parts/copy'
import { cores, gpus, shell, size } from '../parts/format'
import { Load } from '../parts/load'
import { Empty } from '../parts/message'
import { Facts, Labels, Meter, Page, Panel } from '../parts/page'
import { State } from '../parts/state'
import { Timeline } from '../parts/timeline'
import { t } from '../text'
import { Capacity } from './node/capacity'
import { CordonForm, DrainForm, LabelForm, TaintForm } from './node/forms'
import Utilization from './node/utilization'

type Node = Schema<'Node'>

export function NodePage() {
  const { id = '' } = useParams({ strict: false })
  const can = usePermissions()
  const found = useQuery({ ...nodes, refetchInterval: 5000 })
  const item = found.data?.find(each => each.id === id || each.name === id)
  return (
    <Page
      title={item?.name ?? id}
      from={<Link to="/nodes">{t.nodes.title}</Link>}
      beside={item && <State is={item.state} />}
      actions={item && can.operateCluster && <Actions node={item} />}
    >
      <Load from={found}>
        {() => (item ? <Details node={item} /> : <Empty title={t.parts.notFound} hint={t.parts.notFoundHint} />)}
      </Load>
    </Page>
  )
}

const uncordon = (node: Node) =>
  act({
    done: t.nodes.uncordoned(node.name),
    command: shell`cloister node uncordon ${node.name}`,
    kinds: ['nodes'],
    run: () => unwrap(api.PATCH('/v1/nodes/{id}', { params: { path: { id: node.id } }, body: { cordoned: false } })),
  })

function Actions({ node }: { node: Node }) {
  const [open, setOpen] = useState<'cordon' | 'drain' | 'labels' | 'taints'>()
  const navigate = useNavigate()
  const close = () => setOpen(undefined)
  const remove = () =>
    confirmAction({
      title: t.nodes.removeTitle(node.name),
      text: t.nodes.removeText,
      verb: t.nodes.remove,
      done: t.nodes.removed(node.name),
      command: shell`cloister node rm ${node.name}`,
      kinds: ['nodes', 'status'],
      run: () => unwrap(api.DELETE('/v1/nodes/{id}', { params: { path: { id: node.id } } })),
      after: () => void navigate({ to: '/nodes' }),
    })
  return (
    <>
      {node.cordoned ? (
        <Button variant="default" onClick={() => void uncordon(node)}>
          {t.nodes.uncordon}
        </Button>
      ) : (
        <Button variant="default" onClick={() => setOpen('cordon')}>
          {t.nodes.cordon}
        </Button>
      )}
      <Menu position="bottom-end" shadow="md" width={190}>
        <Menu.Target>
          <Button variant="default">{t.parts.more}</Button>
        </Menu.Target>
        <Menu.Dropdown>
          <Menu.Item onClick={() => setOpen('drain')}>{t.nodes.drain}</Menu.Item>
          <Menu.Item onClick={() => setOpen('labels')}>{t.nodes.editLabels}</Menu.Item>
          <Menu.Item onClick={() => setOpen('taints')}>{t.nodes.editTaints}</Menu.Item>
          <Menu.Item color="red" onClick={remove}>
            {t.nodes.remove}
          </Menu.Item>
        </Menu.Dropdown>
      </Menu>
      {open === 'cordon' && <CordonForm node={node} close={close} />}
      {open === 'drain' && <DrainForm node={node} close={close} />}
      {open === 'taints' && <TaintForm node={node} close={close} />}
      {open === 'labels' && <LabelForm node={node} close={close} />}
    </>
  )
}

function Details({ node }: { node: Node }) {
  const latest = useQuery({
    ...events({ limit: 1000 }),
    select: all => all.filter(each => each.node_id === node.id && !each.sandbox_id).slice(0, 12),
  }).data
  const unschedulable = node.cordon_reason || node.disk_pressure
  return (
    <div className="panels">
      {node.problems?.map(({ detail, remedy }) => (
        <Panel key={detail + remedy} title={t.nodes.problem} wide>
          <Facts
            of={[
              [t.nodes.cause, detail],
              [t.nodes.remedy, <Command key="remedy" text={remedy} />],
            ]}
          />
        </Panel>
      ))}
      {node.drain && <Drain node={node} />}
      <Utilization node={node.id} />
      <Panel
        title={t.vms.title}
        side={
          <Link className="link" to="/vms" search={{ node: node.id }}>
            {t.nodes.showVMs}
          </Link>
        }
      >
        <Facts
          of={[
            [t.nodes.vms, node.vms ?? 0],
            [
              t.nodes.vmMemory,
              t.parts.of(size(node.vm_memory_bytes ?? 0), size(node.vm_memory_limit_bytes ?? node.capacity.memory_bytes)),
            ],
          ]}
        />
      </Panel>
      <Panel
        title={t.overview.capacity}
        side={
          <Link className="link" to="/sandboxes" search={{ node: node.id }}>
            {t.nodes.show}
          </Link>
        }
      >
        <Facts
          of={[
            [t.nodes.sandboxes, node.sandboxes.toLocaleString()],
            [t.nodes.cpu, t.parts.of(cores(node.allocated.milli_cpu), cores(node.capacity.milli_cpu))],
            [t.nodes.memory, t.parts.of(size(node.allocated.memory_bytes), size(node.capacity.memory_bytes))],
            [t.nodes.disk, t.parts.of(size(node.allocated.disk_bytes), size(node.capacity.disk_bytes))],
            [t.nodes.gpus, gpus(node.capacity) && t.parts.of(String(node.allocated.gpus ?? 0), gpus(node.capacity))],
            [t.nodes.capacity, <Capacity key="room" node={node} />],
            [t.nodes.unschedulableReason, unschedulable],
          ]}
        />
      </Panel>
      <Panel title={t.nodes.host}>
        <Facts
          of={[
            [
              t.nodes.address,
              node.address ? <Copied key="address" text={node.address} what={t.nodes.address} /> : t.nodes.reverseTunnel,
            ],
            [t.nodes.seen, <RelativeTime key="seen" at={node.last_seen_at} />],
            [t.nodes.joined, <RelativeTime key="joined" at={node.registered_at} />],
            [t.nodes.version, node.version],
            [t.nodes.kernel, `${node.kernel}, ${node.architecture}`],
            [t.nodes.engines, node.engines.join(', ')],
            [t.nodes.labels, node.labels && Object.keys(node.labels).length > 0 && <Labels of={node.labels} />],
            [
              t.nodes.taints,
              node.taints?.length &&
                node.taints.map(each => `${each.key}${each.value ? `=${each.value}` : ''}:${each.effect}`).join(', '),
            ],
          ]}
        />
      </Panel>
      {latest && latest.length > 0 && (
        <Panel title={t.nodes.events} wide>
          <Timeline of={latest} />
        </Panel>
      )}
    </div>
  )
}

/** Shows the progress of a drain and what is blocking it. */
function Drain({ node }: { node: Node }) {
  const drain = node.drain
  if (!drain) return null
  const over = drain.left === 0 && !!drain.done_at && !drain.error
  const done = drain.moved + drain.ended || Number(over) // a drain of an empty node shows as complete
  const problem = drain.error || drain.stuck || drain.waiting?.join(', ')
  return (
    <Panel
      title={t.nodes.progress}
      wide
      side={
        !over && (
          <Button variant="default" size="compact-xs" onClick={() => void uncordon(node)}>
            {t.nodes.cancelDrain}
          </Button>
        )
      }
    >
      <div className="form">
        <span>{over ? t.nodes.drainDone : t.nodes.progressText(drain.moved, drain.left)}</span>
        <Meter good name={t.nodes.progress} used={done} of={done + drain.left || 1} />
        {problem && <p className="error">{problem}</p>}
        {drain.failed?.map(each => (
          <p key={each.id} className="soft">
            <Link to={`/sandboxes/${each.id}`}>
              <code>{each.id}</code>
            </Link>{' '}
            {each.reason}
          </p>
        ))}
      </div>
    </Panel>
  )
}
