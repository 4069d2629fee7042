import { Button } from '@mantine/core'
import { useQuery } from '@tanstack/react-query'
import { useNavigate } from '@tanstack/react-router'
import { lazy, Suspense } from 'react'
import type { Schema } from '../api/client'
import { usePermissions } from '../api/me'
import { templates } from '../api/queries'
import { RelativeTime } from '../parts/age'
import { size } from '../parts/format'
import { Listing } from '../parts/listing'
import { Empty } from '../parts/message'
import { retentionColumns } from '../parts/retention'
import { State } from '../parts/state'
import type { Column } from '../parts/table'
import { Choices } from '../parts/tabs'
import { usePageSearch } from '../search'
import { t } from '../text'
import { latest, nameOf, tagsOf } from './template/parts'

const NewTemplate = lazy(() => import('./template/new'))
const InstallTemplate = lazy(() => import('./template/install'))

type Template = Schema<'Template'>

const columns: Column<Template>[] = [
  { name: t.templates.name, cell: template => nameOf(template), order: nameOf },
  {
    name: t.templates.state,
    width: '116px',
    phone: 'side',
    cell: template => <State is={latest(template)?.state ?? 'waiting'} />,
  },
  { name: t.templates.tags, width: '26%', cell: tagsOf },
  {
    name: t.templates.size,
    width: '100px',
    number: true,
    cell: template => size(latest(template)?.image_bytes ?? 0),
    order: template => latest(template)?.image_bytes ?? 0,
  },
  {
    name: t.templates.added,
    width: '100px',
    number: true,
    cell: template => size(latest(template)?.added_bytes ?? 0),
    order: template => latest(template)?.added_bytes ?? 0,
  },
  {
    name: t.templates.updated,
    width: '120px',
    number: true,
    cell: template => <RelativeTime at={template.updated_at} />,
    order: template => template.updated_at,
  },
]

export function Templates() {
  const can = usePermissions()
  const search = usePageSearch()
  const navigate = useNavigate()
  const open = (what: string | undefined) => void navigate({ to: '.', search: (old: object) => ({ ...old, new: what }) } as never)
  const query = useQuery(templates)
  const kind = search.type ?? ''
  return (
    <Listing
      title={t.templates.title}
      from={query}
      columns={[...columns, ...retentionColumns(query.data)]}
      id={item => item.id}
      to={item => ({ to: `/templates/${item.id}` })}
      texts={item => [...item.names, item.id, item.kind, ...Object.keys(item.tags)]}
      keep={item => kind === 'all' || item.kind === (kind || 'template')}
      filters={
        <Choices
          name={t.templates.kind}
          field="type"
          chosen={kind}
          of={Object.entries(t.templates.kinds).map(([value, name]) => ({ value, name }))}
        />
      }
      actions={
        can.use && (
          <>
            {can.adminCluster && (
              <Button variant="default" onClick={() => open('builtin')}>
                {t.templates.install}
              </Button>
            )}
            <Button onClick={() => open('template')}>{t.templates.create}</Button>
          </>
        )
      }
      empty={
        <Empty
          title={t.templates.none}
          hint={t.templates.noneHint}
          command="cloister template build . --name app"
          create={can.use && t.templates.create}
        />
      }
    >
      {search.new && (
        <Suspense>
          {search.new === 'builtin' ? (
            <InstallTemplate close={() => open(undefined)} />
          ) : (
            <NewTemplate close={() => open(undefined)} />
          )}
        </Suspense>
      )}
    </Listing>
  )
}
