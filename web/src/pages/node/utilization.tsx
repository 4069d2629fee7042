import { useQuery } from '@tanstack/react-query'
import { api, unwrap } from '../../api/client'
import { Chart } from '../../parts/chart'
import { cores, percent, size } from '../../parts/format'
import { Load } from '../../parts/load'
import { Panel } from '../../parts/page'
import { t } from '../../text'

const resources = [
  { key: 'milli_cpu', name: t.nodes.cpuOf, format: cores },
  { key: 'memory_bytes', name: (total: string) => `${t.nodes.memory} (${total})`, format: size },
  { key: 'disk_bytes', name: (total: string) => `${t.nodes.disk} (${total})`, format: size },
] as const

/** Charts the measured use of a node, or of the whole cluster, against its physical capacity. */
export default function Utilization({ node }: { node?: string }) {
  const found = useQuery({
    queryKey: ['utilization', node],
    queryFn: ({ signal }) => unwrap(api.GET('/v1/utilization', { params: { query: { node } }, signal })),
    staleTime: 0,
    refetchInterval: 15_000,
  })
  return (
    <Panel title={t.nodes.used} wide side={<span className="soft">{t.nodes.lastHour}</span>}>
      <Load from={found}>
        {all => (
          <div className="charts">
            {resources.map(({ key, name, format }) => {
              const total = all.at(-1)?.total[key] ?? 0
              return (
                <Chart
                  key={key}
                  name={name(format(total))}
                  times={all.map(item => Date.parse(item.time) / 1000)}
                  values={all.map(item => (item.total[key] ? item.used[key] : null))}
                  limit={total}
                  format={format}
                  binary={format === size}
                />
              )
            })}
            {all.some(item => item.contention !== undefined) && (
              <Chart
                name={node ? t.nodes.contentionChart : t.nodes.highestContention}
                times={all.map(item => Date.parse(item.time) / 1000)}
                values={all.map(item => item.contention ?? null)}
                limit={1}
                format={percent}
              />
            )}
          </div>
        )}
      </Load>
    </Panel>
  )
}
