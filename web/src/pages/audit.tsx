import { Button } from '@mantine/core'
import { useQuery } from '@tanstack/react-query'
import { api, type Schema, unwrap } from '../api/client'
import { usePermissions } from '../api/me'
import { events, nodes, vms, workshops } from '../api/queries'
import { act } from '../parts/act'
import { clock, moment } from '../parts/format'
import { Listing } from '../parts/listing'
import { Empty } from '../parts/message'
import { State } from '../parts/state'
import type { Column } from '../parts/table'
import { Choices } from '../parts/tabs'
import { usePageSearch } from '../search'
import { t } from '../text'
import { sentence } from './audit/sentence'

type Line = Schema<'AuditRecord'>

const who = (record: Line) => record.user || record.key_name || (record.key === 'local' ? t.audit.root : record.key) || '–'

const columns = (names: Map<string, string>): Column<Line>[] => [
  {
    name: t.audit.time,
    width: '150px',
    cell: record => (
      <time dateTime={record.time} title={moment(record.time)}>
        {`${new Date(record.time).toLocaleDateString(undefined, { day: 'numeric', month: 'short' })} ${clock(record.time)}`}
      </time>
    ),
  },
  { name: t.audit.actor, width: '16%', cell: who },
  {
    name: t.audit.operation,
    cell: record => <span title={[record.operation, record.on, record.made].join(' ')}>{sentence(record, names)}</span>,
  },
  {
    name: t.audit.outcome,
    width: '22%',
    phone: 'side',
    cell: record => <State is={record.outcome === 'done' ? 'succeeded' : record.outcome}>{record.reason || undefined}</State>,
  },
]

const verify = () =>
  act({
    done: t.audit.verified,
    command: 'cloister audit verify',
    run: async () => {
      const { problems } = await unwrap(api.GET('/v1/audit/verify'))
      if (problems[0]) throw new Error(Object.values(problems[0]).join(': '))
    },
  })

export function Audit() {
  const can = usePermissions()
  const lists = [useQuery(vms).data, useQuery(workshops).data, useQuery({ ...nodes, enabled: can.viewCluster }).data]
  const names = new Map(lists.flatMap(list => list?.map(item => [item.id, item.name] as const) ?? []))
  const deleted = useQuery(events({ type: 'vm_removed', limit: 1000 })).data ?? [] // a record has only the ID
  for (const { fields } of deleted) if (fields?.vm_id && fields.name) names.set(fields.vm_id, fields.name)
  const outcome = usePageSearch().outcome
  const found = useQuery({
    queryKey: ['audit', outcome ?? ''],
    queryFn: async ({ signal }) =>
      (
        await unwrap(api.GET('/v1/audit', { params: { query: { outcome: outcome as 'done' | undefined, limit: 1000 } }, signal }))
      ).toReversed(),
    staleTime: 0,
  })
  return (
    <Listing
      title={t.audit.title}
      from={found}
      columns={columns(names)}
      id={item => String(item.line)}
      texts={item => [
        who(item),
        sentence(item, names),
        item.operation,
        item.on,
        item.made,
        item.reason,
        item.client,
        item.project,
      ]}
      filters={
        <Choices
          name={t.audit.outcome}
          field="outcome"
          chosen={outcome ?? ''}
          of={Object.entries(t.audit.outcomes).map(([value, name]) => ({ value, name }))}
        />
      }
      actions={
        can.adminCluster && (
          <Button variant="default" onClick={() => void verify()}>
            {t.audit.verify}
          </Button>
        )
      }
      empty={<Empty title={t.audit.none} />}
    />
  )
}
