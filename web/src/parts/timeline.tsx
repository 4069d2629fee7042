import { Link } from '@tanstack/react-router'
import type { Schema } from '../api/client'
import { usePermissions } from '../api/me'
import { useNodeNames } from '../api/names'
import { clock, moment } from './format'
import { State } from './state'
import '../styles/timeline.css'

type Event = Schema<'Event'>

const bad = /failed|lost|crashed|out_of_memory|frozen|damaged|node_down/
const odd = /suspect|pressure|outdated|stuck|filling|kill_wanted|timed_out/
const good = /created|started|running|resumed|ready|built|found|joined|room|uncordoned/

/** Maps an event type to the state whose color and icon it uses. */
export function eventState(type: string): string {
  if (bad.test(type)) return 'failed'
  if (odd.test(type)) return 'lost'
  if (good.test(type)) return 'running'
  if (type.includes('paused') || type.includes('cordoned')) return 'paused'
  return 'stopped'
}

export function eventName(type: string): string {
  const words = type.replaceAll('_', ' ').replace(/^vm /, 'VM ')
  return words.charAt(0).toUpperCase() + words.slice(1)
}

const day = (at: string) => new Date(at).toLocaleDateString(undefined, { weekday: 'long', day: 'numeric', month: 'long' })

/** Lists events under a heading for each day. Set where to show the subject of each event. */
export function Timeline({ of: all, where }: { of: Event[]; where?: boolean }) {
  return (
    <ol className="timeline">
      {all.map((item, at) => (
        <li key={item.id}>
          {(at === 0 || day(item.time) !== day(all[at - 1]?.time ?? '')) && <h2>{day(item.time)}</h2>}
          <div className="event">
            <time dateTime={item.time} title={moment(item.time)}>
              {clock(item.time)}
            </time>
            <State is={eventState(item.type)}>{eventName(item.type)}</State>
            {where && <Where of={item} />}
            <span className="soft message-text">{item.message}</span>
          </div>
        </li>
      ))}
    </ol>
  )
}

/** Shows an event's subject: a sandbox, a VM, a node or a named resource. */
function Where({ of: event }: { of: Event }) {
  const name = useNodeNames()
  const can = usePermissions()
  if (event.sandbox_id)
    return (
      <Link to={`/sandboxes/${event.sandbox_id}`} search={{ tab: 'events' }} className="about cut">
        <code>{event.sandbox_id}</code>
      </Link>
    )
  if (event.fields?.vm_id)
    return (
      <Link to={`/vms/${event.fields.vm_id}`} search={{ tab: 'events' }} className="about cut">
        {event.fields.name}
      </Link>
    )
  if (event.node_id && can.viewCluster)
    return (
      <Link to={`/nodes/${event.node_id}`} className="about cut">
        {name(event.node_id)}
      </Link>
    )
  return <span className="about cut soft">{event.fields?.name ?? event.fields?.vm}</span>
}
