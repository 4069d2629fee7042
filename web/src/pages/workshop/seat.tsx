import { Button, Menu } from '@mantine/core'
import { useQuery } from '@tanstack/react-query'
import { Link, useNavigate, useParams } from '@tanstack/react-router'
import { lazy, Suspense, useState } from 'react'
import { api, apiUrl, forProject, type Schema, unwrap } from '../../api/client'
import { usePermissions } from '../../api/me'
import { workshop as workshopQuery } from '../../api/queries'
import { act } from '../../parts/act'
import { confirmAction } from '../../parts/confirm'
import { shell } from '../../parts/format'
import { Empty, Failed, Skeleton } from '../../parts/message'
import { Page } from '../../parts/page'
import { State } from '../../parts/state'
import { Tabs } from '../../parts/tabs'
import { usePageSearch } from '../../search'
import { t } from '../../text'
import { GuestTab } from '../vm/guest'
import { Links } from './links'
import { SeatVM, tabsOf } from './machine'
import { nameOf } from './name'
import { Collect } from './transfer'

const Terminal = lazy(() => import('../../parts/terminal').then(all => ({ default: all.Terminal })))

type Workshop = Schema<'Workshop'>
type Participant = Schema<'Participant'>

/** The instructor's view of one participant. The instructor sees the same screen and can type in it. */
export function WorkshopSeat() {
  const { id, participant } = useParams({ strict: false }) as { id: string; participant: string }
  const found = useQuery({ ...workshopQuery(id), refetchInterval: 10_000 })
  const can = usePermissions()
  const search = usePageSearch()
  const workshop = found.data
  const who = workshop?.participants?.find(item => item.id === participant)
  const back = <Link to={`/workshops/${id}`}>{workshop?.title ?? workshop?.name ?? t.workshops.title}</Link>
  if (!workshop || !who)
    return (
      <Page title={t.workshops.participant} from={back}>
        {workshop ? (
          <Empty title={t.workshops.notFound} />
        ) : found.error ? (
          <Failed error={found.error} retry={() => void found.refetch()} />
        ) : (
          <Skeleton />
        )}
      </Page>
    )
  const tabs = tabsOf(!!workshop.image).map(value => ({
    value: value as string,
    name: t.workshop.tabs[value],
  }))
  const chosen = tabs.find(item => item.value === search.tab)?.value ?? tabs[0]?.value ?? ''
  return (
    <Page
      title={nameOf(who)}
      from={back}
      beside={who.machine && <State is={who.state || 'stopped'} />}
      actions={can.use && <Actions workshop={workshop} who={who} />}
    >
      <Tabs name={nameOf(who)} chosen={chosen} of={tabs} />
      {who.machine ? (
        <Suspense fallback={<Skeleton />}>
          <Part workshop={workshop} who={who} chosen={chosen} />
        </Suspense>
      ) : (
        <Empty title={t.workshops.notJoined} hint={t.workshops.notJoinedHint} />
      )}
    </Page>
  )
}

function Part({ workshop, who, chosen }: { workshop: Workshop; who: Participant; chosen: string }) {
  const machine = { id: who.machine ?? '', name: nameOf(who) }
  const [collecting, setCollecting] = useState(false)
  if (who.state !== 'running')
    return (
      <Empty title={t.workshops.notRunning} hint={t.workshops.notRunningHint}>
        <Button onClick={() => setCollecting(true)}>{t.workshops.collectTitle}</Button>
        {collecting && <Collect workshop={workshop} participant={who.id} close={() => setCollecting(false)} />}
      </Empty>
    )
  if (workshop.image) return <SeatVM id={machine.id} tab={chosen} />
  if (chosen !== 'terminal') return <GuestTab id={machine.id} tab={chosen} />
  return (
    <Terminal
      key={machine.id}
      mirror
      name={t.workshops.screenOf(machine.name)}
      address={() => apiUrl(`/v1/workshops/${workshop.id}/participants/${who.id}/terminal`)}
    />
  )
}

function Actions({ workshop, who }: { workshop: Workshop; who: Participant }) {
  const navigate = useNavigate()
  const [created, setCreated] = useState<Schema<'Invitation'>>()
  const name = nameOf(who)
  const at = { params: { path: { id: workshop.id, participant: who.id } }, ...forProject(workshop) }
  const relink = async () => {
    const result = await act({
      done: t.workshops.relinked(name),
      command: shell`cloister workshop link ${workshop.name} ${who.id}`,
      run: () => unwrap(api.POST('/v1/workshops/{id}/participants/{participant}/link', at)),
    })
    if (result) setCreated(result.answer)
  }
  const reset = () =>
    confirmAction({
      title: t.workshops.resetTitle(name),
      text: t.workshops.resetText,
      verb: t.workshops.reset,
      done: t.workshops.resetDone(name),
      command: shell`cloister workshop reset ${workshop.name} ${who.id}`,
      kinds: ['workshops'],
      run: () => unwrap(api.POST('/v1/workshops/{id}/participants/{participant}/reset', at)),
    })
  const remove = () =>
    confirmAction({
      title: t.workshops.removeTitle(name),
      text: t.workshops.removeText,
      verb: t.workshops.remove,
      done: t.workshops.removed(name),
      command: shell`cloister workshop remove ${workshop.name} ${who.id}`,
      kinds: ['workshops'],
      run: () => unwrap(api.DELETE('/v1/workshops/{id}/participants/{participant}', at)),
      after: () => void navigate({ to: `/workshops/${workshop.id}` }),
    })
  return (
    <>
      <Button variant="default" onClick={() => void relink()}>
        {t.workshops.relink}
      </Button>
      {who.machine && (
        <Button variant="default" onClick={reset}>
          {t.workshops.reset}
        </Button>
      )}
      <Menu position="bottom-end" shadow="md" width={190}>
        <Menu.Target>
          <Button variant="default">{t.parts.more}</Button>
        </Menu.Target>
        <Menu.Dropdown>
          {who.machine && (
            <Menu.Item onClick={() => void navigate({ to: `/${workshop.image ? 'vms' : 'sandboxes'}/${who.machine}` })}>
              {t.workshops.viewEnvironment}
            </Menu.Item>
          )}
          <Menu.Item onClick={remove}>{t.workshops.remove}</Menu.Item>
        </Menu.Dropdown>
      </Menu>
      {created && (
        <Links of={[created]} title={t.workshops.linkOf(name)} file={workshop.name} close={() => setCreated(undefined)} />
      )}
    </>
  )
}
