import { useQuery } from '@tanstack/react-query'
import { api, forProject, unwrap } from '../../api/client'
import { Load } from '../../parts/load'
import { t } from '../../text'
import { Charts } from '../sandbox/metrics'
import type { VM } from './actions'

export default function Metrics({ vm }: { vm: VM }) {
  const found = useQuery({
    queryKey: ['vm-metrics', vm.id],
    queryFn: ({ signal }) =>
      unwrap(api.GET('/v1/vms/{id}/metrics', { params: { path: { id: vm.id } }, signal, ...forProject(vm) })),
    refetchInterval: 5000,
  })
  return (
    <>
      <p className="below where soft">{t.vms.metricsHint}</p>
      <Load from={found}>{all => <Charts of={all} />}</Load>
    </>
  )
}
