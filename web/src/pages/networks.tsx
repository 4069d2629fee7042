import { Button } from '@mantine/core'
import { IconPlugConnected, IconTrash, IconX } from '@tabler/icons-react'
import { useQuery } from '@tanstack/react-query'
import { Link, useNavigate } from '@tanstack/react-router'
import { useState } from 'react'
import { api, forProject, type Schema, unwrap } from '../api/client'
import { usePermissions } from '../api/me'
import { useNodeNames } from '../api/names'
import { networks } from '../api/queries'
import { confirmAction } from '../parts/confirm'
import { Copied } from '../parts/copy'
import { Filter, matches } from '../parts/filter'
import { Form } from '../parts/form'
import { shell, size } from '../parts/format'
import { Load } from '../parts/load'
import { Empty } from '../parts/message'
import { Page, Panel } from '../parts/page'
import { State } from '../parts/state'
import { RowActions, Table } from '../parts/table'
import { usePageSearch } from '../search'
import { t } from '../text'
import { ExposeForm, hide } from './network/expose'
import { NetworkMap } from './network/map'
import '../styles/networks.css'

type Network = Schema<'Network'>

const remove = (network: Network) =>
  confirmAction({
    title: t.networks.removeTitle(network.name),
    text: t.networks.removeText,
    verb: t.networks.remove,
    done: t.networks.removed(network.name),
    command: shell`cloister network rm ${network.name}`,
    kinds: ['networks'],
    run: () => unwrap(api.DELETE('/v1/networks/{name}', { params: { path: { name: network.name } }, ...forProject(network) })),
  })

/** Shows one panel per network. */
export function Networks() {
  const can = usePermissions()
  const search = usePageSearch()
  const navigate = useNavigate()
  const found = useQuery(networks)
  const open = (what: string | undefined) => void navigate({ to: '.', search: (old: object) => ({ ...old, new: what }) } as never)
  return (
    <Page
      title={t.networks.title}
      actions={can.use && <Button onClick={() => open('network')}>{t.networks.create}</Button>}
      below={
        found.data?.length ? (
          <>
            <Filter value={search.search} />
            <span className="soft">{t.networks.text}</span>
          </>
        ) : undefined
      }
    >
      <Load from={found}>
        {all =>
          all.length === 0 ? (
            <Empty
              title={t.networks.none}
              hint={t.networks.noneHint}
              command={t.networks.command}
              create={can.use && t.networks.create}
            />
          ) : (
            <div className="panels">
              {all
                .filter(item =>
                  matches(search.search, item.name, ...item.members.flatMap(each => [each.name, each.sandbox_id, each.address])),
                )
                .map(item => (
                  <Members key={`${item.project}/${item.name}`} network={item} />
                ))}
            </div>
          )
        }
      </Load>
      {can.viewCluster && <Connections />}
      {search.new && (
        <Form
          title={t.networks.create}
          text={t.networks.text}
          verb={t.networks.create}
          fields={[{ name: 'name', label: t.networks.name, required: true }]}
          command={values => shell`cloister network create ${values.name || 'NAME'}`}
          run={values => unwrap(api.POST('/v1/networks', { body: { name: values.name?.trim() ?? '' } }))}
          done={item => t.networks.created(item.name)}
          kinds={['networks']}
          close={() => open(undefined)}
        />
      )}
    </Page>
  )
}

/** Shows one network as a diagram and as a list with copyable addresses. */
function Members({ network }: { network: Network }) {
  const can = usePermissions()
  const node = useNodeNames()
  const [exposing, setExposing] = useState(false)
  const others = [
    ...(network.machines ?? []).map(each => ({ id: each.node_id, name: node(each.node_id), what: t.networks.inbound })),
    ...(network.openings ?? []).map(name => ({ id: name, name, what: t.networks.outbound })),
  ]
  return (
    <Panel
      title={network.name}
      side={
        <span className="copied soft">
          {t.networks.members(network.members.length)}
          {can.use && (
            <RowActions
              to={network.name}
              of={[
                { name: t.networks.expose, icon: IconPlugConnected, run: () => setExposing(true) },
                { name: t.networks.remove, icon: IconTrash, run: () => remove(network) },
              ]}
            />
          )}
        </span>
      }
    >
      {network.members.length + others.length === 0 ? (
        <p className="soft">{t.networks.noMembers}</p>
      ) : (
        <NetworkMap of={network} />
      )}
      <ul className="members">
        {network.members.map(each => (
          <li key={each.sandbox_id}>
            <Link to={`/sandboxes/${each.sandbox_id}`} className="cut">
              {each.name || <code>{each.sandbox_id}</code>}
            </Link>
            <span className="soft">{node(each.node_id)}</span>
            <Copied text={each.host} what={each.host}>
              <code className="soft cut">{each.address}</code>
            </Copied>
          </li>
        ))}
        {others.map(each => (
          <li key={each.id}>
            <code className="cut">{each.name}</code>
            <span className="soft">{each.what}</span>
            <span className="copied">
              {can.use && (
                <RowActions
                  to={each.name}
                  of={[{ name: t.networks.hide, icon: IconX, run: () => void hide(network, each.id, each.name) }]}
                />
              )}
            </span>
          </li>
        ))}
      </ul>
      {exposing && <ExposeForm network={network} close={() => setExposing(false)} />}
    </Panel>
  )
}

/** Lists the connections between nodes, with the reason for each failure. */
function Connections() {
  const all = useQuery({
    queryKey: ['networks', 'links'],
    queryFn: ({ signal }) => unwrap(api.GET('/v1/connections', { signal })),
  }).data
  const node = useNodeNames()
  if (!all?.length) return null
  return (
    <>
      <div className="below where">
        <h2>{t.networks.links}</h2>
      </div>
      <Table
        name={t.networks.links}
        rows={all}
        id={item => item.from + item.to}
        columns={[
          { name: t.networks.from, width: '16%', cell: item => node(item.from) },
          { name: t.networks.to, width: '16%', cell: item => node(item.to) },
          {
            name: t.networks.state,
            phone: 'side',
            cell: item => <State is={item.reason ? 'failed' : 'running'}>{item.reason || item.relayed || item.endpoint}</State>,
          },
          {
            name: t.networks.traffic,
            width: '200px',
            number: true,
            cell: item => `${size(item.received_bytes)}, ${size(item.sent_bytes)}`,
          },
        ]}
        empty={null}
      />
    </>
  )
}
