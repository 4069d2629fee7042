import { Button, Menu } from '@mantine/core'
import { useQuery } from '@tanstack/react-query'
import { Link, useNavigate, useParams } from '@tanstack/react-router'
import { lazy, Suspense } from 'react'
import { api, forProject, type Schema, unwrap } from '../api/client'
import { usePermissions } from '../api/me'
import { everyProject, project } from '../api/project'
import { templates } from '../api/queries'
import { act } from '../parts/act'
import { RelativeTime } from '../parts/age'
import { confirmAction } from '../parts/confirm'
import { Copied } from '../parts/copy'
import { cores, gpus, known, shell, size, span } from '../parts/format'
import { Load } from '../parts/load'
import { Empty, Skeleton } from '../parts/message'
import { Facts, Page, Panel } from '../parts/page'
import { State } from '../parts/state'
import { Table } from '../parts/table'
import { usePageSearch } from '../search'
import { t } from '../text'
import { BuildLog } from './template/log'
import { latest, nameOf, tagsOf } from './template/parts'

const NewTemplate = lazy(() => import('./template/new'))

type Template = Schema<'Template'>

export function TemplatePage() {
  const { id = '' } = useParams({ strict: false })
  const can = usePermissions()
  const found = useQuery(templates)
  const item = found.data?.find(each => each.id === id || each.names.includes(id))
  const last = item && latest(item)
  return (
    <Page
      title={item ? nameOf(item) : id}
      from={<Link to="/templates">{t.templates.title}</Link>}
      beside={last && <State is={last.state} />}
      actions={item && can.use && <Actions template={item} />}
    >
      <Load from={found}>
        {() =>
          item ? (
            <Details template={item} />
          ) : found.isFetching ? (
            <Skeleton />
          ) : (
            <Empty title={t.parts.notFound} hint={t.parts.notFoundHint} />
          )
        }
      </Load>
    </Page>
  )
}

function Actions({ template }: { template: Template }) {
  const navigate = useNavigate()
  const name = nameOf(template)
  const building = usePageSearch().new
  const build = (what?: string) => void navigate({ to: '.', search: (old: object) => ({ ...old, new: what }) } as never)
  const at = { params: { path: { id: template.id } }, ...forProject(template) }
  const open = () =>
    act({
      done: template.public ? t.templates.unpublished(name) : t.templates.published(name),
      command: template.public ? shell`cloister template unpublish ${name}` : shell`cloister template publish ${name}`,
      kinds: ['templates'],
      run: () => unwrap(api.PATCH('/v1/templates/{id}', { ...at, body: { public: !template.public } })),
    })
  const remove = () =>
    confirmAction({
      title: t.templates.removeTitle(name),
      text: t.templates.removeText,
      verb: t.templates.remove,
      done: t.templates.removed(name),
      command: shell`cloister template rm ${name}`,
      kinds: ['templates'],
      run: () => unwrap(api.DELETE('/v1/templates/{id}', at)),
      after: () => void navigate({ to: '/templates' }),
    })
  return (
    <>
      {template.builds.some(each => each.state === 'ready') && (
        <Button onClick={() => void navigate({ to: '/sandboxes', search: { new: 'sandbox', template: name } } as never)}>
          {t.templates.start}
        </Button>
      )}
      {template.kind === 'template' && project() !== everyProject && (
        <Button variant="default" onClick={() => build('build')}>
          {t.templates.rebuild}
        </Button>
      )}
      {building && (
        <Suspense>
          <NewTemplate again={template} close={() => build()} />
        </Suspense>
      )}
      <Menu position="bottom-end" shadow="md" width={200}>
        <Menu.Target>
          <Button variant="default">{t.parts.more}</Button>
        </Menu.Target>
        <Menu.Dropdown>
          <Menu.Item onClick={() => void open()}>{template.public ? t.templates.unpublish : t.templates.publish}</Menu.Item>
          <Menu.Item color="red" onClick={remove}>
            {t.templates.remove}
          </Menu.Item>
        </Menu.Dropdown>
      </Menu>
    </>
  )
}

function Details({ template }: { template: Template }) {
  const chosen = usePageSearch().build
  const last = latest(template)
  const shown = chosen ?? (last && last.state !== 'ready' ? last.id : undefined)
  return (
    <>
      <div className="panels halves">
        {shown && <BuildLog key={shown} id={shown} project={template.project} />}
        <Panel
          title={t.templates.details}
          side={
            <Link className="link" to="/sandboxes" search={{ template: template.id }}>
              {t.templates.sandboxes}
            </Link>
          }
        >
          <Facts
            of={[
              [t.templates.id, <Copied key="id" text={template.id} what={t.templates.id} />],
              [t.templates.tags, tagsOf(template)],
              [t.templates.kind, template.public && t.templates.public],
              [t.parts.deletedIfUnused, known(template.delete_at) && <RelativeTime key="delete" at={template.delete_at} />],
              [t.templates.source, last?.source],
              [t.templates.startCommand, last?.start_command && <code>{last.start_command}</code>],
              [t.templates.checkpoint, last?.checkpoint === 'memory' && t.templates.checkpointYes],
            ]}
          />
        </Panel>
        {last && (
          <Panel title={t.templates.latest}>
            <Facts
              of={[
                [
                  t.templates.state,
                  <State key="state" is={last.state}>
                    {last.error}
                  </State>,
                ],
                [t.templates.size, last.image_bytes && size(last.image_bytes)],
                [t.templates.added, last.added_bytes && size(last.added_bytes)],
                [
                  t.templates.resources,
                  last.resources.memory_bytes > 0 &&
                    `${cores(last.resources.milli_cpu)} ${t.templates.cpu}, ${size(last.resources.memory_bytes)}`,
                ],
                [t.sandboxes.gpus, gpus(last.resources)],
                [t.templates.created, <RelativeTime key="age" at={last.created_at} />],
              ]}
            />
          </Panel>
        )}
      </div>
      <Table
        name={t.templates.builds}
        rows={template.builds.toSorted((a, b) => b.created_at.localeCompare(a.created_at))}
        id={each => each.id}
        to={each => ({ to: '.', search: { build: each.id } })}
        columns={[
          { name: t.templates.build, cell: each => <code>{each.id}</code> },
          { name: t.templates.state, width: '120px', phone: 'side', cell: each => <State is={each.state} /> },
          {
            name: t.templates.tags,
            width: '24%',
            cell: each =>
              Object.entries(template.tags)
                .filter(([, tag]) => tag.build_id === each.id)
                .map(([name]) => name)
                .join(', '),
          },
          {
            name: t.templates.duration,
            width: '100px',
            number: true,
            cell: each =>
              known(each.finished_at) ? span((Date.parse(each.finished_at) - Date.parse(each.created_at)) / 1000) : '–',
          },
          { name: t.templates.created, width: '120px', number: true, cell: each => <RelativeTime at={each.created_at} /> },
        ]}
        empty={null}
      />
    </>
  )
}
