import { Button } from '@mantine/core'
import { keepPreviousData, useQuery } from '@tanstack/react-query'
import { Link } from '@tanstack/react-router'
import { api, apiUrl, type Schema, unwrap, unwrapResponse } from '../api/client'
import { useProject } from '../api/project'
import { useAct } from '../parts/act'
import { Filter } from '../parts/filter'
import { exactSpan, moment, size, span } from '../parts/format'
import { NoMatch } from '../parts/listing'
import { Empty, Failed, Skeleton } from '../parts/message'
import { Facts, Labels, Page, Panel } from '../parts/page'
import { fetchAndSave, saveText } from '../parts/save'
import { Choices } from '../parts/tabs'
import { type Search, usePageSearch } from '../search'
import { t } from '../text'
import { commandCounts, Disturbances, Figures, tally } from './report/parts'
import { Plots } from './report/plots'
import { ActiveFilters } from './sandbox/filters'

type Report = Schema<'Report'>
type Query = ReturnType<typeof queryOf>

/** The milliseconds for which the filters wait for further input, because each report scans the history. */
const delay = 600

const states = Object.entries({ ...t.sandboxes.states, deleted: t.report.ended }).map(([value, name]) => ({
  value: value === 'all' ? '' : value,
  name,
}))

/** Spaces separate the pairs of metadata, but a value can contain them too. */
function queryOf({ search, state, node, template, since, until, metadata }: Search) {
  return {
    search,
    state,
    node,
    template,
    since,
    until,
    metadata: metadata?.trim() ? metadata.trim().split(/\s+(?=\S+=)/) : undefined,
  }
}

const getReport = (query: Query, signal?: AbortSignal) => unwrap(api.GET('/v1/report', { params: { query }, signal }))

const exporters = {
  CSV: (query: Query) => fetchAndSave(apiUrl('/v1/report/csv', query), 'report.csv'),
  JSON: async (query: Query) => {
    const all = { ...(await getReport(query)), records: [] as Schema<'SandboxRecord'>[] }
    let next: string | undefined
    do {
      const page = await unwrapResponse(api.GET('/v1/report/records', { params: { query: { ...query, limit: 1000, next } } }))
      all.records.push(...page.data)
      next = page.response.headers.get('X-Next-Token') ?? undefined
    } while (next)
    saveText('report.json', JSON.stringify(all, null, 2))
  },
}

function Export({ format, query }: { format: keyof typeof exporters; query: Query }) {
  const [busy, act] = useAct()
  return (
    <Button variant="default" loading={busy} onClick={() => void act({ done: '', run: () => exporters[format](query) })}>
      {t.report.export(format)}
    </Button>
  )
}

export function ReportPage() {
  const search = usePageSearch()
  const query = queryOf(search)
  const found = useQuery({
    queryKey: ['report', useProject(), query],
    queryFn: ({ signal }) => getReport(query, signal),
    staleTime: 'static', // the event stream does not refetch it
    gcTime: 0,
    placeholderData: keepPreviousData,
  })
  return (
    <Page
      title={t.report.title}
      actions={
        <>
          <Button variant="default" loading={found.isFetching} onClick={() => void found.refetch()}>
            {t.report.refresh}
          </Button>
          <Export format="CSV" query={query} />
          <Export format="JSON" query={query} />
        </>
      }
      below={
        <>
          <Filter delay={delay} field="metadata" value={search.metadata} name={t.report.metadata} />
          <Filter delay={delay} value={search.search} name={t.sandboxes.filter} />
          <Filter delay={delay} field="since" value={search.since} name={t.report.since} time />
          <Filter delay={delay} field="until" value={search.until} name={t.report.until} time />
          <Choices name={t.sandboxes.state} field="state" chosen={search.state ?? ''} of={states} />
          <ActiveFilters />
        </>
      }
    >
      {found.error ? (
        <Failed error={found.error} retry={() => void found.refetch()} />
      ) : !found.data ? (
        <Skeleton />
      ) : found.data.sandboxes > 0 ? (
        <Job of={found.data} selected={query.metadata ?? []} />
      ) : Object.values(query).some(Boolean) ? (
        <NoMatch />
      ) : (
        <Empty title={t.report.none} hint={t.report.noneHint} command="cloister sandbox create -m job=eval-7" />
      )}
    </Page>
  )
}

/** Returns the metadata that distinguishes a sandbox from the rest of its job. Harbor sets ten entries besides the trial's name. */
function ownMetadata({ metadata }: Schema<'SandboxRecord'>, selected: string[]) {
  const all = Object.entries(metadata).filter(pair => !selected.includes(pair.join('=')))
  const trial = all.find(([key]) => key === 'harbor.trial_name')
  return Object.fromEntries(trial ? [trial] : all)
}

function Job({ of: report, selected }: { of: Report; selected: string[] }) {
  const { from = '', to = '', active, incomplete } = report
  const unlisted = report.disturbed_count - report.disturbed.length
  const measures: Record<string, string> = t.record.measures
  return (
    <div className="panels halves report">
      <Panel
        wide
        title={t.report.disturbedOf(report.disturbed_count, report.sandboxes)}
        side={<span className="soft">{tally(report.disturbed_by)}</span>}
      >
        {report.disturbed_count === 0 ? (
          <p className="soft">{t.report.undisturbed}</p>
        ) : (
          <ul className="disturbed" aria-label={t.report.disturbed}>
            {report.disturbed.map(record => (
              <li key={record.id}>
                <Link className="link" to={`/sandboxes/${record.id}`}>
                  {record.metadata['cloister.dev/name'] ?? <code>{record.id}</code>}
                </Link>
                <Disturbances of={record.disturbances} />
                <Labels of={ownMetadata(record, selected)} own />
              </li>
            ))}
          </ul>
        )}
        {unlisted > 0 && <p className="soft note">{t.report.more(unlisted)}</p>}
      </Panel>
      {report.advice.length > 0 && (
        <Panel wide title={t.report.advice}>
          {report.advice.map(({ message }) => (
            <p key={message}>{message}</p>
          ))}
        </Panel>
      )}
      <Plots of={report} />
      {report.distributions.length > 0 && (
        <Panel>
          <Figures
            kind="numbers"
            head={t.report.distribution}
            rows={report.distributions.map(({ name, p50, p90, p99, max }) => [
              measures[name] ?? name,
              ...[p50, p90, p99, max].map(name.endsWith('_bytes') ? size : exactSpan),
            ])}
          />
        </Panel>
      )}
      <Panel title={t.report.job}>
        <Facts
          of={[
            [t.report.period, t.report.periodOf(moment(from), span((Date.parse(to) - Date.parse(from)) / 1000))],
            [t.report.atOnce, report.peak.toLocaleString()],
            [t.report.ended, tally(report.ends)],
            [t.report.notMeasured, tally({ active, incomplete })],
            [t.record.commands, commandCounts(report.guest_commands)],
          ]}
        />
      </Panel>
    </div>
  )
}
