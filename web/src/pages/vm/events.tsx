import { useQuery } from '@tanstack/react-query'
import { events } from '../../api/queries'
import { Load } from '../../parts/load'
import { Empty } from '../../parts/message'
import { Timeline } from '../../parts/timeline'
import { t } from '../../text'
import type { VM } from './actions'

/** Lists a VM's share of the project's recent events. */
export default function Events({ vm }: { vm: VM }) {
  const found = useQuery({ ...events({ limit: 1000 }), select: all => all.filter(item => item.fields?.vm_id === vm.id) })
  return <Load from={found}>{all => (all.length === 0 ? <Empty title={t.vms.noEvents} /> : <Timeline of={all} />)}</Load>
}
