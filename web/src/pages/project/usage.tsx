import { useQuery } from '@tanstack/react-query'
import { api, type Schema, unwrap } from '../../api/client'
import { usePermissions } from '../../api/me'
import { everyProject } from '../../api/project'
import { Listing } from '../../parts/listing'
import { Empty } from '../../parts/message'
import { t } from '../../text'
import { ProjectTabs } from './tabs'

const hours = (value: number) => value.toLocaleString(undefined, { maximumFractionDigits: 1 })

const gpuColumn = {
  name: t.projects.gpuHours,
  width: '110px',
  number: true,
  phone: 'hide' as const,
  cell: (item: Schema<'Usage'>) => hours(item.gpu_hours ?? 0),
  order: (item: Schema<'Usage'>) => item.gpu_hours ?? 0,
}

/** Lists usage per project and day. */
export function Usage() {
  const can = usePermissions()
  const headers = can.adminCluster ? { 'X-Cloister-Project': everyProject } : undefined
  const found = useQuery({
    queryKey: ['projects', 'usage'],
    queryFn: async ({ signal }) => (await unwrap(api.GET('/v1/usage', { headers, signal }))).toReversed() as Schema<'Usage'>[],
    staleTime: 60_000,
  })
  return (
    <Listing
      title={t.projects.usage}
      from={found}
      id={item => item.day + item.project}
      texts={item => [item.day, item.project]}
      filters={<ProjectTabs chosen="usage" />}
      columns={[
        { name: t.projects.day, width: '14%', cell: item => item.day, order: item => item.day },
        { name: t.frame.project, cell: item => item.project, order: item => item.project },
        {
          name: t.projects.hours,
          width: '130px',
          number: true,
          phone: 'side',
          cell: item => hours(item.sandbox_hours),
          order: item => item.sandbox_hours,
        },
        {
          name: t.projects.cpuHours,
          width: '110px',
          number: true,
          phone: 'hide',
          cell: item => hours(item.cpu_hours),
          order: item => item.cpu_hours,
        },
        {
          name: t.projects.usedCPU,
          width: '130px',
          number: true,
          phone: 'hide',
          cell: item => hours(item.used_cpu_hours),
          order: item => item.used_cpu_hours,
        },
        {
          name: t.projects.memoryHours,
          width: '170px',
          number: true,
          phone: 'hide',
          cell: item => hours(item.memory_gib_hours),
          order: item => item.memory_gib_hours,
        },
        ...(found.data?.some(item => item.gpu_hours) ? [gpuColumn] : []),
        {
          name: t.projects.createdCount,
          width: '80px',
          number: true,
          phone: 'hide',
          cell: item => item.created.toLocaleString(),
          order: item => item.created,
        },
        {
          name: t.projects.peak,
          width: '120px',
          number: true,
          phone: 'hide',
          cell: item => item.most_sandboxes.toLocaleString(),
          order: item => item.most_sandboxes,
        },
      ]}
      empty={<Empty title={t.projects.noUsage} />}
    />
  )
}
