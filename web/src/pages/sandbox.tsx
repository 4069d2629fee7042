import { Button, Menu } from '@mantine/core'
import { useQuery } from '@tanstack/react-query'
import { Link, useNavigate, useParams } from '@tanstack/react-router'
import { lazy, Suspense, useState } from 'react'
import { ApiError, type Schema } from '../api/client'
import { usePermissions } from '../api/me'
import { sandbox as query } from '../api/queries'
import { Load } from '../parts/load'
import { Skeleton } from '../parts/message'
import { Page } from '../parts/page'
import { Tabs } from '../parts/tabs'
import { usePageSearch } from '../search'
import { t } from '../text'
import { extend, kill, pause, recover, resume } from './sandbox/actions'
import { SandboxState } from './sandbox/cause'
import { Ended } from './sandbox/record'
import { Summary } from './sandbox/summary'

const parts = {
  terminal: lazy(() => import('./sandbox/terminal')),
  screen: lazy(() => import('./sandbox/screen')),
  files: lazy(() => import('./sandbox/files')),
  logs: lazy(() => import('./sandbox/logs')),
  egress: lazy(() => import('./sandbox/egress')),
  metrics: lazy(() => import('./sandbox/metrics')),
  snapshots: lazy(() => import('./sandbox/snapshots')),
  events: lazy(() => import('./sandbox/timeline')),
}

const Snapshot = lazy(() => import('./sandbox/copies').then(all => ({ default: all.SnapshotDialog })))
const Fork = lazy(() => import('./sandbox/copies').then(all => ({ default: all.ForkDialog })))
const Resize = lazy(() => import('./sandbox/resize'))

export function SandboxPage() {
  const { id = '' } = useParams({ strict: false })
  const tab = usePageSearch().tab ?? 'summary'
  const can = usePermissions()
  const found = useQuery(query(id))
  const gone = found.error instanceof ApiError && found.error.status === 404
  const tabs = (Object.keys(t.sandboxes.tabs) as (keyof typeof t.sandboxes.tabs)[]).filter(item =>
    gone ? ['summary', 'events'].includes(item) : can.use || !['terminal', 'files', 'screen'].includes(item),
  )
  const Part = parts[tab as keyof typeof parts]
  return (
    <Page
      title={id}
      from={<Link to="/sandboxes">{t.sandboxes.title}</Link>}
      beside={found.data && !gone && <SandboxState of={found.data} />}
      actions={found.data && !gone && can.use && <Actions sandbox={found.data} />}
    >
      <Tabs
        name={id}
        chosen={gone && tab !== 'events' ? 'summary' : tab}
        of={tabs.map(value => ({ value, name: t.sandboxes.tabs[value] }))}
      />
      {gone ? (
        <Suspense fallback={<Skeleton />}>{tab === 'events' ? <parts.events id={id} /> : <Ended id={id} />}</Suspense>
      ) : (
        <Load from={found}>
          {data =>
            Part ? <Suspense fallback={<Skeleton />}>{<Part id={id} sandbox={data} />}</Suspense> : <Summary sandbox={data} />
          }
        </Load>
      )}
    </Page>
  )
}

function Actions({ sandbox }: { sandbox: Schema<'Sandbox'> }) {
  const navigate = useNavigate()
  const [open, setOpen] = useState<'snapshot' | 'fork' | 'resize'>()
  const running = sandbox.state === 'running'
  const recoverable = ['lost', 'failed'].includes(sandbox.state) && sandbox.recovery_point_at
  const close = () => setOpen(undefined)
  return (
    <>
      {running && (
        <Button variant="default" onClick={() => void pause(sandbox)}>
          {t.sandboxes.pause}
        </Button>
      )}
      {sandbox.state === 'paused' && <Button onClick={() => void resume(sandbox)}>{t.sandboxes.resume}</Button>}
      {recoverable && <Button onClick={() => void recover(sandbox)}>{t.sandboxes.recover}</Button>}
      <Menu position="bottom-end" shadow="md" width={190}>
        <Menu.Target>
          <Button variant="default">{t.parts.more}</Button>
        </Menu.Target>
        <Menu.Dropdown>
          <Menu.Item disabled={!running} onClick={() => setOpen('snapshot')}>
            {t.sandboxes.snapshot}
          </Menu.Item>
          <Menu.Item disabled={!running} onClick={() => setOpen('fork')}>
            {t.sandboxes.fork}
          </Menu.Item>
          <Menu.Item disabled={!running || !sandbox.end_at} onClick={() => void extend(sandbox)}>
            {t.sandboxes.extend}
          </Menu.Item>
          <Menu.Item disabled={!running && sandbox.state !== 'paused'} onClick={() => setOpen('resize')}>
            {t.sandboxes.resize}
          </Menu.Item>
          <Menu.Item color="red" onClick={() => kill(sandbox, () => void navigate({ to: '/sandboxes' }))}>
            {t.sandboxes.kill}
          </Menu.Item>
        </Menu.Dropdown>
      </Menu>
      <Suspense>
        {open === 'resize' && <Resize sandbox={sandbox} close={close} />}
        {open === 'snapshot' && <Snapshot sandbox={sandbox} close={close} />}
        {open === 'fork' && <Fork sandbox={sandbox} close={close} />}
      </Suspense>
    </>
  )
}
