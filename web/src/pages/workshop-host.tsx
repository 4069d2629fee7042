import { Button, Menu } from '@mantine/core'
import { IconAlertTriangle } from '@tabler/icons-react'
import { useQuery } from '@tanstack/react-query'
import { Link, useNavigate, useParams } from '@tanstack/react-router'
import { useState } from 'react'
import { api, forProject, type Schema, unwrap } from '../api/client'
import { usePermissions } from '../api/me'
import { workshop as workshopQuery } from '../api/queries'
import { act, useAct } from '../parts/act'
import { RelativeTime, useNow } from '../parts/age'
import { confirmAction } from '../parts/confirm'
import { Form } from '../parts/form'
import { localMinute, shell, span } from '../parts/format'
import { parseNumber } from '../parts/input'
import { Empty, Failed, Skeleton } from '../parts/message'
import { Page } from '../parts/page'
import { State } from '../parts/state'
import { type Column, Table } from '../parts/table'
import { Choices } from '../parts/tabs'
import { usePageSearch } from '../search'
import { t } from '../text'
import { instructionsField } from './workshop/instructions'
import { Invite, Links } from './workshop/links'
import { nameOf } from './workshop/name'
import { WorkshopScreens } from './workshop/screens'
import { Collect, HandOut, Withdraw } from './workshop/transfer'
import { sourceOf } from './workshops'
import '../styles/workshop.css'

type Workshop = Schema<'Workshop'>
type Participant = Schema<'Participant'>

/** The instructor's view of a workshop: a grid of screens or a list of participants. */
export function WorkshopHost() {
  const { id } = useParams({ strict: false }) as { id: string }
  const found = useQuery({ ...workshopQuery(id), refetchInterval: 5000 })
  const can = usePermissions()
  const [open, setOpen] = useState<Dialog>()
  const list = usePageSearch().tab === 'list'
  const now = useNow()
  const item = found.data
  if (!item)
    return (
      <Page title={t.workshops.title} from={<Link to="/workshops">{t.workshops.title}</Link>}>
        {found.error ? <Failed error={found.error} retry={() => void found.refetch()} /> : <Skeleton />}
      </Page>
    )
  const ended = Date.parse(item.deadline) <= Math.max(now, Date.now())
  return (
    <Page
      title={item.title || item.name}
      from={<Link to="/workshops">{t.workshops.title}</Link>}
      beside={<span className="soft cut">{sourceOf(item)}</span>}
      actions={can.use && <Actions workshop={item} open={open} setOpen={setOpen} />}
      below={
        <>
          <Choices
            name={t.vms.view}
            field="tab"
            chosen={list ? 'list' : ''}
            of={[
              { value: '', name: t.workshops.screens },
              { value: 'list', name: t.workshops.list },
            ]}
          />
          <span className="soft">
            {t.workshops.seatsTaken(item.joined ?? 0, item.places)} · {ended ? t.workshop.ended : t.workshop.ends}{' '}
            <RelativeTime key="ends" at={item.deadline} />
          </span>
        </>
      }
    >
      <End workshop={item} canExtend={can.use} />
      {!item.participants?.length ? (
        <Empty title={t.workshops.noParticipants} hint={item.open ? t.workshops.noParticipantsHint : undefined}>
          {can.use && <Button onClick={() => setOpen('invite')}>{t.workshops.invite}</Button>}
        </Empty>
      ) : list || !can.use ? (
        <Table
          name={t.workshops.participant}
          rows={item.participants}
          columns={columns}
          id={who => who.id}
          to={who => ({ to: `/workshops/${item.id}/${who.id}` }) as never}
          empty={null}
        />
      ) : (
        <WorkshopScreens workshop={item} />
      )}
    </Page>
  )
}

const columns: Column<Participant>[] = [
  { name: t.workshops.participant, cell: nameOf, order: nameOf },
  { name: t.workshops.number, width: '70px', number: true, cell: who => who.id, order: who => Number(who.id) },
  { name: t.workshops.mail, width: '24%', phone: 'hide', cell: who => (who.name ? who.mail : ''), order: who => who.mail ?? '' },
  {
    name: t.workshops.state,
    width: '18%',
    phone: 'side',
    cell: who => (who.machine ? <State is={who.state || 'stopped'} /> : <span className="soft">{t.workshops.notJoined}</span>),
    order: who => who.state ?? '',
  },
  {
    name: t.workshops.joined,
    width: '120px',
    number: true,
    cell: who => <RelativeTime at={who.joined_at} />,
    order: who => who.joined_at ?? '',
  },
]

const hour = 3600_000
const soon = 15 * 60

/** Returns an hour after the deadline, or after now if the deadline has passed. */
const hourLater = (workshop: Workshop) => new Date(Math.max(Date.now(), Date.parse(workshop.deadline)) + hour)

function extend(workshop: Workshop, until = hourLater(workshop)) {
  const deadline = until.toISOString()
  return {
    done: t.workshops.extended(workshop.name),
    command: shell`cloister workshop extend ${workshop.name} ${deadline}`,
    kinds: ['workshops'],
    run: () =>
      unwrap(
        api.PATCH('/v1/workshops/{id}', { params: { path: { id: workshop.id } }, ...forProject(workshop), body: { deadline } }),
      ),
  }
}

/** Warns that the workshop ends soon or has ended, and offers to extend it. */
function End({ workshop, canExtend }: { workshop: Workshop; canExtend: boolean }) {
  const [busy, run] = useAct()
  const now = useNow()
  const left = (new Date(workshop.deadline).getTime() - now) / 1000
  if (left > soon) return null
  return (
    <p className="notice" role="status">
      <IconAlertTriangle size={15} />
      <span>
        {left > 0
          ? t.workshops.soon(t.parts.ahead(span(left)))
          : t.workshops.isOver(t.parts.ahead(span(Math.max(0, (new Date(workshop.delete_at).getTime() - now) / 1000))))}
      </span>
      {canExtend && (
        <Button size="compact-xs" variant="default" loading={busy} onClick={() => void run(extend(workshop))}>
          {t.workshops.extend}
        </Button>
      )}
    </p>
  )
}

type Dialog = 'invite' | 'change' | 'deadline' | 'handOut' | 'withdraw' | 'collect'

function Actions({ workshop, open, setOpen }: { workshop: Workshop; open?: Dialog; setOpen: (dialog?: Dialog) => void }) {
  const navigate = useNavigate()
  const [created, setCreated] = useState<Schema<'Invitation'>[]>()
  const at = { params: { path: { id: workshop.id } }, ...forProject(workshop) }
  const close = () => setOpen(undefined)
  const relink = async () => {
    const result = await act({
      done: t.workshops.relinked(workshop.name),
      command: shell`cloister workshop link ${workshop.name}`,
      kinds: ['workshops'],
      run: () => unwrap(api.POST('/v1/workshops/{id}/link', at)),
    })
    if (result) setCreated([result.answer])
  }
  const end = () =>
    confirmAction({
      title: t.workshops.deleteTitle(workshop.name),
      text: t.workshops.deleteText,
      verb: t.workshops.delete,
      done: t.workshops.deleted(workshop.name),
      command: shell`cloister workshop end ${workshop.name}`,
      kinds: ['workshops', 'sandboxes', 'vms'],
      run: () => unwrap(api.DELETE('/v1/workshops/{id}', at)),
      after: () => void navigate({ to: '/workshops' }),
    })
  return (
    <>
      <Button variant="default" onClick={() => setOpen('handOut')}>
        {t.workshops.handOut}
      </Button>
      <Button variant="default" onClick={() => setOpen('collect')}>
        {t.workshops.collect}
      </Button>
      <Menu position="bottom-end" shadow="md" width={220}>
        <Menu.Target>
          <Button variant="default">{t.parts.more}</Button>
        </Menu.Target>
        <Menu.Dropdown>
          <Menu.Item onClick={() => setOpen('invite')}>{t.workshops.invite}</Menu.Item>
          <Menu.Item onClick={() => void act(extend(workshop))}>{t.workshops.extend}</Menu.Item>
          <Menu.Item onClick={() => setOpen('deadline')}>{t.workshops.changeDeadline}</Menu.Item>
          <Menu.Item onClick={() => void relink()}>{t.workshops.linkForAll}</Menu.Item>
          <Menu.Item onClick={() => setOpen('change')}>{t.workshops.change}</Menu.Item>
          <Menu.Item onClick={() => setOpen('withdraw')}>{t.workshops.withdraw}</Menu.Item>
          <Menu.Item onClick={end}>{t.workshops.delete}</Menu.Item>
        </Menu.Dropdown>
      </Menu>
      {open === 'invite' && <Invite workshop={workshop} created={setCreated} close={close} />}
      {open === 'change' && <Change workshop={workshop} close={close} />}
      {open === 'deadline' && <Deadline workshop={workshop} close={close} />}
      {open === 'withdraw' && <Withdraw workshop={workshop} close={close} />}
      {open === 'handOut' && <HandOut workshop={workshop} close={close} />}
      {open === 'collect' && <Collect workshop={workshop} close={close} />}
      {created && (
        <Links of={created} title={t.workshops.links(workshop.name)} file={workshop.name} close={() => setCreated(undefined)} />
      )}
    </>
  )
}

function Deadline({ workshop, close }: { workshop: Workshop; close: () => void }) {
  return (
    <Form
      title={t.workshops.changeDeadline}
      verb={t.workshops.save}
      fields={[
        { name: 'until', label: t.workshops.until, kind: 'moment', value: localMinute(hourLater(workshop)), required: true },
      ]}
      command={values => shell`cloister workshop extend ${workshop.name} ${values.until ?? ''}`}
      run={values => extend(workshop, new Date(values.until ?? '')).run()}
      done={t.workshops.changed(workshop.name)}
      kinds={['workshops']}
      close={close}
    />
  )
}

function Change({ workshop, close }: { workshop: Workshop; close: () => void }) {
  return (
    <Form
      title={t.workshops.changeTitle(workshop.name)}
      verb={t.workshops.save}
      fields={[
        { name: 'title', label: t.workshops.displayTitle, value: workshop.title },
        instructionsField(workshop.instructions),
        { name: 'places', label: t.workshops.seats, value: String(workshop.places) },
      ]}
      command={values =>
        shell`cloister workshop change ${workshop.name} --title ${values.title ?? ''} --seats ${values.places ?? ''} --instructions task.md`
      }
      run={values =>
        unwrap(
          api.PATCH('/v1/workshops/{id}', {
            params: { path: { id: workshop.id } },
            ...forProject(workshop),
            body: { title: values.title, instructions: values.task ?? '', places: parseNumber(values.places ?? '') },
          }),
        )
      }
      done={t.workshops.changed(workshop.name)}
      kinds={['workshops']}
      close={close}
    />
  )
}
