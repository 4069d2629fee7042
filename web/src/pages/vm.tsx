import { useQuery } from '@tanstack/react-query'
import { Link, useParams } from '@tanstack/react-router'
import { type ComponentType, lazy, Suspense } from 'react'
import { usePermissions } from '../api/me'
import { vm as query } from '../api/queries'
import { Load } from '../parts/load'
import { Skeleton } from '../parts/message'
import { Page } from '../parts/page'
import { Tabs } from '../parts/tabs'
import { usePageSearch } from '../search'
import { t } from '../text'
import type { VM } from './vm/actions'
import { VMTab } from './vm/guest'
import { Actions } from './vm/menu'
import { VMState } from './vm/state'
import { Summary } from './vm/summary'

const parts: Record<string, ComponentType<{ vm: VM }>> = {
  summary: Summary,
  snapshots: lazy(() => import('./vm/snapshots')),
  access: lazy(() => import('./vm/access')),
  events: lazy(() => import('./vm/events')),
}

const viewerTabs = ['summary', 'metrics', 'snapshots', 'events']

export function VMPage() {
  const { id = '' } = useParams({ strict: false })
  const search = usePageSearch()
  const can = usePermissions()
  const found = useQuery(query(id))
  const item = found.data
  const tabs = Object.entries(t.vms.tabs)
    .map(([value, name]) => ({ value, name }))
    .filter(each => can.use || viewerTabs.includes(each.value))
  const tab = tabs.find(each => each.value === search.tab)?.value ?? 'summary'
  const Part = parts[tab]
  return (
    <Page
      title={item?.name ?? id}
      from={<Link to="/vms">{t.vms.title}</Link>}
      beside={item && <VMState vm={item} />}
      actions={item && can.use && <Actions vm={item} />}
    >
      <Tabs name={item?.name ?? id} chosen={tab} of={tabs} />
      {tab === 'ports' && item?.closed_ports && <p className="notice">{t.vms.portsClosed}</p>}
      <Load from={found}>
        {vm => <Suspense fallback={<Skeleton />}>{Part ? <Part vm={vm} /> : <VMTab vm={vm} tab={tab} hasCLI />}</Suspense>}
      </Load>
    </Page>
  )
}
