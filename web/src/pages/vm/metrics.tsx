import { useQuery } from '@tanstack/react-query'
import { api, forProject, type Schema, unwrap } from '../../api/client'
import { queries } from '../../api/queries'
import { Load } from '../../parts/load'
import { t } from '../../text'
import { Charts } from '../sandbox/metrics'
import type { VM } from './actions'

const maxSamples = 600

/** Charts the guest's resource use. The server has no history, so the page accumulates samples. */
export default function Metrics({ vm }: { vm: VM }) {
  const queryKey = ['vm-metrics', vm.id]
  const found = useQuery({
    queryKey,
    queryFn: async ({ signal }) => {
      const now = await unwrap(api.GET('/v1/vms/{id}/metrics', { params: { path: { id: vm.id } }, signal, ...forProject(vm) }))
      return [...(queries.getQueryData<Schema<'Metric'>[]>(queryKey) ?? []), now].slice(-maxSamples)
    },
    refetchInterval: 3000,
    gcTime: 0,
  })
  return (
    <>
      <p className="below where soft">{t.vms.metricsHint}</p>
      <Load from={found}>{all => <Charts of={all} />}</Load>
    </>
  )
}
