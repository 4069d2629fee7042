import { Button } from '@mantine/core'
import { IconPlayerPause, IconPlayerPlay, IconSquare } from '@tabler/icons-react'
import { keepPreviousData, useInfiniteQuery, useQuery } from '@tanstack/react-query'
import { Link, useNavigate } from '@tanstack/react-router'
import { lazy, Suspense, useCallback } from 'react'
import type { Schema } from '../api/client'
import { usePermissions } from '../api/me'
import { useNodeNames } from '../api/names'
import { everyProject, useProject } from '../api/project'
import { sandboxes, status } from '../api/queries'
import { RelativeTime } from '../parts/age'
import { Filter } from '../parts/filter'
import { cores, size } from '../parts/format'
import { NoMatch } from '../parts/listing'
import { Empty, Failed } from '../parts/message'
import { Labels, Page } from '../parts/page'
import { type Column, Table } from '../parts/table'
import { Choices } from '../parts/tabs'
import { usePageSearch } from '../search'
import { t } from '../text'
import { kill, killAll, pause, pauseAll, resume, resumeAll } from './sandbox/actions'
import { SandboxState } from './sandbox/cause'
import { Engine } from './sandbox/engine'
import { ActiveFilters } from './sandbox/filters'

const NewSandbox = lazy(() => import('./sandbox/new'))

type Sandbox = Schema<'Sandbox'>

const states = ['running', 'paused', 'failed', 'lost'] as const

export function Sandboxes() {
  const search = usePageSearch()
  const navigate = useNavigate()
  const can = usePermissions()
  const filter = { search: search.search, state: search.state, node: search.node, template: search.template }
  const list = useInfiniteQuery({ ...sandboxes(filter), placeholderData: keepPreviousData })
  const now = useQuery(status).data
  const counts = now?.sandboxes_here ?? now?.sandboxes
  const columns = useColumns()
  const { fetchNextPage, hasNextPage, isFetchingNextPage } = list
  const more = useCallback(() => {
    if (hasNextPage && !isFetchingNextPage) void fetchNextPage()
  }, [hasNextPage, isFetchingNextPage, fetchNextPage])
  const rows = list.data?.pages.flatMap(page => page.rows)
  const total = list.data?.pages[0]?.total
  const open = (what: string | undefined) => void navigate({ to: '.', search: (old: object) => ({ ...old, new: what }) } as never)
  const filtered = Object.values(filter).some(Boolean)
  return (
    <Page
      title={t.sandboxes.title}
      beside={total !== undefined && <span className="soft">{total.toLocaleString()}</span>}
      actions={
        <>
          <Button variant="default" renderRoot={props => <Link {...props} to="/report" search={filter} />}>
            {t.report.title}
          </Button>
          {can.use && <Button onClick={() => open('sandbox')}>{t.sandboxes.create}</Button>}
        </>
      }
      below={
        <>
          <Filter value={search.search} name={t.sandboxes.filter} />
          <Choices
            name={t.sandboxes.state}
            field="state"
            chosen={search.state ?? ''}
            of={[
              { value: '', name: t.sandboxes.states.all },
              ...states.map(value => ({ value, name: t.sandboxes.states[value], count: counts?.[value] ?? 0 })),
            ]}
          />
          <ActiveFilters />
        </>
      }
    >
      {list.error && !rows ? (
        <Failed error={list.error} retry={() => void list.refetch()} />
      ) : (
        <Table
          name={t.sandboxes.title}
          rows={rows}
          columns={columns}
          id={row => row.id}
          to={row => ({ to: `/sandboxes/${row.id}` })}
          actions={can.use ? row => <Actions sandbox={row} /> : undefined}
          bulkActions={can.use ? (all, clear) => <BulkActions of={all} clear={clear} /> : undefined}
          more={more}
          empty={
            filtered ? (
              <NoMatch />
            ) : (
              <Empty
                title={t.sandboxes.none}
                hint={t.sandboxes.noneHint}
                create={can.use && t.sandboxes.create}
                command="cloister sandbox create"
              />
            )
          }
        />
      )}
      {search.new && (
        <Suspense>
          <NewSandbox close={() => open(undefined)} template={search.template} />
        </Suspense>
      )}
    </Page>
  )
}

/** Actions for the selected sandboxes. Each button affects only the sandboxes in a suitable state. */
function BulkActions({ of: all, clear }: { of: Sandbox[]; clear: () => void }) {
  const running = all.filter(item => item.state === 'running')
  const paused = all.filter(item => item.state === 'paused')
  return (
    <>
      {running.length > 0 && (
        <Button variant="default" onClick={() => void pauseAll(running).then(clear)}>
          {t.sandboxes.pause}
        </Button>
      )}
      {paused.length > 0 && (
        <Button variant="default" onClick={() => void resumeAll(paused).then(clear)}>
          {t.sandboxes.resume}
        </Button>
      )}
      <Button color="red" onClick={() => killAll(all, clear)}>
        {t.sandboxes.kill}
      </Button>
    </>
  )
}

function useColumns(): Column<Sandbox>[] {
  const name = useNodeNames()
  const every = useProject() === everyProject
  return [
    { name: t.sandboxes.id, width: '190px', cell: row => row.metadata?.['cloister.dev/name'] ?? <code>{row.id}</code> },
    { name: t.sandboxes.state, width: '104px', phone: 'side', cell: row => <SandboxState of={row} /> },
    {
      name: t.sandboxes.template,
      width: '14%',
      cell: row => row.template || <span className="soft">{t.sandboxes.unnamed}</span>,
    },
    ...(every ? [{ name: t.sandboxes.project, width: '10%', cell: (row: Sandbox) => row.project ?? 'default' }] : []),
    { name: t.sandboxes.node, width: '11%', phone: 'hide' as const, cell: row => name(row.node_id) },
    { name: t.sandboxes.engine, width: '124px', phone: 'hide' as const, cell: row => <Engine of={row} /> },
    { name: t.sandboxes.metadata, phone: 'hide' as const, cell: row => <Labels of={row.metadata} own /> },
    { name: t.sandboxes.cpu, width: '68px', number: true, phone: 'hide' as const, cell: row => cores(row.resources.milli_cpu) },
    {
      name: t.sandboxes.memory,
      width: '84px',
      number: true,
      phone: 'hide' as const,
      cell: row => size(row.resources.memory_bytes),
    },
    { name: t.sandboxes.startedAt, width: '120px', number: true, cell: row => <RelativeTime at={row.started_at} /> },
  ]
}

/** The action buttons of a sandbox's row. */
function Actions({ sandbox }: { sandbox: Sandbox }) {
  return (
    <>
      {sandbox.state === 'running' && (
        <button
          type="button"
          className="icon"
          aria-label={`${t.sandboxes.pause} ${sandbox.id}`}
          title={t.sandboxes.pause}
          onClick={() => void pause(sandbox)}
        >
          <IconPlayerPause size={15} />
        </button>
      )}
      {sandbox.state === 'paused' && (
        <button
          type="button"
          className="icon"
          aria-label={`${t.sandboxes.resume} ${sandbox.id}`}
          title={t.sandboxes.resume}
          onClick={() => void resume(sandbox)}
        >
          <IconPlayerPlay size={15} />
        </button>
      )}
      <button
        type="button"
        className="icon"
        aria-label={`${t.sandboxes.kill} ${sandbox.id}`}
        title={t.sandboxes.kill}
        onClick={() => kill(sandbox)}
      >
        <IconSquare size={15} />
      </button>
    </>
  )
}
