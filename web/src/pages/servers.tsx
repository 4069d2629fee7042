import { Button } from '@mantine/core'
import { IconCrown, IconTrash } from '@tabler/icons-react'
import { useQuery } from '@tanstack/react-query'
import { lazy, Suspense, useState } from 'react'
import { api, type Schema, unwrap } from '../api/client'
import { usePermissions } from '../api/me'
import { servers, status } from '../api/queries'
import { act } from '../parts/act'
import { confirmAction } from '../parts/confirm'
import { shell } from '../parts/format'
import { Failed } from '../parts/message'
import { Page } from '../parts/page'
import { State } from '../parts/state'
import { type Column, RowActions, Table } from '../parts/table'
import { t } from '../text'
import { LastBackup } from './overview/attention'
import '../styles/overview.css'

const Join = lazy(() => import('./node/join'))

type Server = Schema<'Server'>

const columns: Column<Server>[] = [
  { name: t.servers.name, cell: server => server.name },
  { name: t.servers.state, width: '130px', phone: 'side', cell: server => <State is={server.state} /> },
  { name: t.servers.role, width: '100px', phone: 'below', cell: server => t.servers.roles[server.role] ?? server.role },
  {
    name: t.servers.lag,
    width: '170px',
    phone: 'below',
    cell: server => server.role !== 'leader' && t.servers.behind(server.lag, server.missing_images),
  },
  { name: t.servers.address, width: '20%', phone: 'hide', cell: server => server.address },
  { name: t.servers.version, width: '170px', phone: 'hide', cell: server => server.version },
]

const lead = (server: Server) =>
  act({
    done: t.servers.leading(server.name),
    command: shell`cloister server step-down --to ${server.name}`,
    kinds: ['servers'],
    run: () => unwrap(api.POST('/v1/servers/step-down', { body: { to: server.id } })),
  })

const remove = (server: Server) =>
  confirmAction({
    title: t.servers.removeTitle(server.name),
    text: t.servers.removeText,
    verb: t.servers.remove,
    done: t.servers.removed(server.name),
    command: shell`cloister server rm ${server.name}`,
    kinds: ['servers', 'nodes'],
    run: () => unwrap(api.DELETE('/v1/servers/{id}', { params: { path: { id: server.id } } })),
  })

function Health({ of }: { of: Schema<'ServerList'> }) {
  const backup = useQuery(status).data?.backup
  return (
    <ul className="problems">
      <li>
        <State is={of.fault_tolerance > 0 ? 'ready' : 'stopped'}>{t.servers.tolerance(of.fault_tolerance)}</State>
      </li>
      {of.warnings?.map(text => (
        <li key={text}>
          <State is="lost">{text}</State>
        </li>
      ))}
      {backup && (
        <li>
          <LastBackup at={backup.created_at} />
        </li>
      )}
    </ul>
  )
}

export function Servers() {
  const can = usePermissions()
  const { data, error, refetch } = useQuery(servers)
  const [joining, setJoining] = useState(false)
  const actions = (server: Server) => (
    <RowActions
      to={server.name}
      of={[
        server.role === 'standby' &&
          server.state === 'ready' && { name: t.servers.lead, icon: IconCrown, run: () => void lead(server) },
        can.adminCluster && server.role !== 'leader' && { name: t.servers.remove, icon: IconTrash, run: () => remove(server) },
      ]}
    />
  )
  return (
    <Page
      title={t.servers.title}
      actions={can.adminCluster && <Button onClick={() => setJoining(true)}>{t.servers.add}</Button>}
      below={data && !error && <Health of={data} />}
    >
      {error ? (
        <Failed error={error} retry={() => void refetch()} />
      ) : (
        <Table
          name={t.servers.title}
          rows={data?.servers}
          columns={columns}
          id={server => server.id}
          actions={actions}
          empty={null}
        />
      )}
      {joining && (
        <Suspense>
          <Join server close={() => setJoining(false)} />
        </Suspense>
      )}
    </Page>
  )
}
