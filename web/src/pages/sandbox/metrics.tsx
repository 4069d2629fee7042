import { keepPreviousData, useQuery } from '@tanstack/react-query'
import { api, type Schema, unwrap } from '../../api/client'
import { Chart } from '../../parts/chart'
import { percent, size, span } from '../../parts/format'
import { Load } from '../../parts/load'
import { Empty } from '../../parts/message'
import { Choices } from '../../parts/tabs'
import { usePageSearch } from '../../search'
import { t } from '../../text'

const defaultRange = '900'
const ofAll = (value: number) => percent(value)

export default function Metrics({ id, sandbox }: { id: string; sandbox: Schema<'Sandbox'> }) {
  const range = usePageSearch().since ?? defaultRange
  const found = useQuery({
    queryKey: ['metrics', id, range],
    queryFn: ({ signal }) => {
      const start = new Date(Date.now() - Number(range) * 1000).toISOString()
      return unwrap(api.GET('/v1/sandboxes/{id}/metrics', { params: { path: { id }, query: { start } }, signal }))
    },
    refetchInterval: sandbox.state === 'running' ? 5000 : false,
    placeholderData: keepPreviousData,
  })
  return (
    <>
      <div className="below where">
        <Choices
          name={t.logs.range}
          field="since"
          chosen={range === defaultRange ? '' : range}
          of={Object.entries(t.logs.ranges)
            .toSorted(([a], [b]) => Number(a) - Number(b))
            .map(([value, name]) => ({ value, name }))}
        />
      </div>
      <Load from={found}>
        {all => (all.length === 0 ? <Empty title={t.logs.noMetrics} hint={t.logs.noMetricsHint} /> : <Charts of={all} waits />)}
      </Load>
    </>
  )
}

export function Charts({ of: all, waits }: { of: Schema<'Metric'>[]; waits?: boolean }) {
  const times = all.map(item => new Date(item.time).getTime() / 1000)
  const last = all.at(-1)
  return (
    <div className="panels">
      <section className="panel">
        <Chart
          name={t.logs.cpu}
          times={times}
          values={all.map(item => item.cpu_used_percent / 100)}
          limit={last?.cpu_count}
          format={ofAll}
        />
      </section>
      <section className="panel">
        <Chart
          name={t.logs.memory}
          times={times}
          values={all.map(item => item.memory_used_bytes)}
          limit={last?.memory_total_bytes}
          format={size}
          binary
        />
      </section>
      <section className="panel">
        <Chart name={t.logs.disk} times={times} values={all.map(item => item.disk_used_bytes)} format={size} binary />
      </section>
      {waits && (
        <section className="panel">
          <Chart
            name={t.logs.waited}
            times={times}
            values={all.map(item => item.cpu_waited_seconds ?? 0)}
            limit={10}
            format={span}
          />
        </section>
      )}
    </div>
  )
}
