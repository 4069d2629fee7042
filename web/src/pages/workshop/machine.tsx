import { useQuery } from '@tanstack/react-query'
import { vm } from '../../api/queries'
import { Load } from '../../parts/load'
import type { ProxyAddress } from '../sandbox/ports'
import { VMTab } from '../vm/guest'

const guestTabs = ['terminal', 'files', 'ports'] as const

/** Returns the tabs of a participant's sandbox or VM. */
export const tabsOf = (isVM: boolean) => (isVM ? (['screen', 'serial', ...guestTabs] as const) : guestTabs)

/** Loads a participant's VM and shows one of its tabs. */
export function SeatVM({ id, ...rest }: { id: string; tab: string; proxy?: ProxyAddress; password?: string }) {
  return <Load from={useQuery({ ...vm(id), gcTime: 0 })}>{found => <VMTab vm={found} {...rest} />}</Load>
}
