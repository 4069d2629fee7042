import { useQuery } from '@tanstack/react-query'
import { ApiError, api, isTransient, type Schema, unwrap } from '../../api/client'
import { useNodeNames } from '../../api/names'
import { clock, cores, exactSpan, gpus, moment, size } from '../../parts/format'
import { Load } from '../../parts/load'
import { Empty } from '../../parts/message'
import { Facts, Labels, Panel } from '../../parts/page'
import { t } from '../../text'
import { commandCounts, Disturbances, Figures } from '../report/parts'

type SandboxRecord = Schema<'SandboxRecord'>

function useRecord(id: string) {
  const found = useQuery({
    queryKey: ['record', id],
    queryFn: ({ signal }) => unwrap(api.GET('/v1/sandboxes/{id}/record', { params: { path: { id } }, signal })),
    staleTime: 0,
    gcTime: 0, // a lost sandbox can return, and end again
    // The history can lag behind the sandbox's end.
    refetchInterval: ({ state }) => ((state.data && !state.data.end) || isTransient(state.error)) && 3000,
  })
  return { found, missing: found.error instanceof ApiError && found.error.status === 404 }
}

/** Shows the record of a sandbox that no longer exists. */
export function Ended({ id }: { id: string }) {
  const { found, missing } = useRecord(id)
  const name = useNodeNames()
  const text = t.sandboxes
  if (missing) return <Empty title={text.notFound} hint={text.notFoundHint} />
  return (
    <Load from={found}>
      {record => (
        <div className="panels halves">
          <Outcome of={record} />
          <Panel title={text.details}>
            <Facts
              of={[
                [text.template, record.template || text.unnamed],
                [text.node, name(record.node_id)],
                [text.engine, record.engine],
                [text.cpu, cores(record.resources.milli_cpu)],
                [text.gpus, gpus(record.resources)],
                [text.project, record.project],
                [text.started, moment(record.started_at)],
                [text.metadata, Object.keys(record.metadata).length > 0 && <Labels key="metadata" of={record.metadata} />],
              ]}
            />
          </Panel>
          <Measurements of={record} />
          <Commands of={record.guest_commands} />
        </div>
      )}
    </Load>
  )
}

/** Adds the record's panels to the summary of a failed or lost sandbox. */
export function Failure({ id }: { id: string }) {
  const { found, missing } = useRecord(id)
  if (missing) return null
  return (
    <Load from={found}>
      {record => (
        <>
          <Outcome of={record} />
          <Measurements of={record} />
          <Commands of={record.guest_commands} narrow />
        </>
      )}
    </Load>
  )
}

function Outcome({ of: { started_at, ended_at, end = '', reason, disturbances, incomplete } }: { of: SandboxRecord }) {
  const lived = ended_at && exactSpan(Math.max(0, Date.parse(ended_at) - Date.parse(started_at)) / 1000)
  return (
    <Panel title={t.record.outcome} wide>
      <Facts
        of={[
          [t.record.ended, lived ? t.record.after(lived, reason ?? end) : t.record.notEnded],
          [t.report.disturbed, disturbances.length > 0 ? <Disturbances key="all" of={disturbances} /> : t.record.undisturbed],
          [t.record.incomplete, incomplete],
        ]}
      />
    </Panel>
  )
}

const counted = (count: number, detail?: string) => (count > 0 && detail ? `${count} (${detail})` : count)

function Measurements({ of: record }: { of: SandboxRecord }) {
  const { measures } = t.record
  const times = ['create_wait_seconds', 'cpu_seconds', 'cpu_waited_seconds', 'cpu_throttled_seconds'] as const
  return (
    <Panel title={t.record.measurements}>
      <Facts
        of={[
          ...times.map((key): [string, string] => [measures[key], exactSpan(record[key])]),
          [measures.peak_memory_bytes, t.parts.of(size(record.peak_memory_bytes), size(record.resources.memory_bytes))],
          [measures.peak_disk_bytes, t.parts.of(size(record.peak_disk_bytes), size(record.resources.disk_bytes))],
          [t.record.oomKills, counted(record.oom_kills, record.killed_processes?.join(', '))],
          [t.record.denied, counted(record.denied_connections, record.denied_destinations?.join(', '))],
          [t.record.freezes, counted(record.freezes, exactSpan(record.frozen_seconds))],
          [t.record.moves, record.moves],
          [t.record.recoveries, record.recoveries],
        ]}
      />
    </Panel>
  )
}

function Commands({ of: commands, narrow }: { of: Schema<'GuestCommands'>; narrow?: boolean }) {
  const { latest = [], total } = commands
  return (
    <Panel title={t.record.commands} wide={!narrow} side={<span className="soft">{commandCounts(commands)}</span>}>
      {latest.length > 0 && (
        <Figures
          kind="commands"
          head={t.record.columns}
          rows={latest.map(one => [
            clock(one.started_at),
            exactSpan(one.seconds),
            one.timed_out ? t.record.timeout : (one.exit_code ?? t.record.running),
            <code key="text">{one.text ?? '–'}</code>,
          ])}
        />
      )}
      {latest.length > 0 && latest.length < total && <p className="soft note">{t.record.latest(latest.length)}</p>}
      {latest.length > 0 && !latest.some(one => one.text) && <p className="soft note">{t.record.noText}</p>}
    </Panel>
  )
}
