import { Button, Menu } from '@mantine/core'
import { useMediaQuery } from '@mantine/hooks'
import { IconAlertTriangle } from '@tabler/icons-react'
import { lazy, Suspense, useEffect, useRef, useState } from 'react'
import { queries } from '../../api/queries'
import { join, resetSeat, restartSeat, type Seat, seat } from '../../api/seat'
import { act, useAct } from '../../parts/act'
import { RelativeTime, useNow } from '../../parts/age'
import { Confirmations, confirmAction } from '../../parts/confirm'
import { Command, Copied } from '../../parts/copy'
import { span } from '../../parts/format'
import { Empty, Skeleton } from '../../parts/message'
import { Facts, Page } from '../../parts/page'
import { fetchAndSave } from '../../parts/save'
import { State } from '../../parts/state'
import { Tabs } from '../../parts/tabs'
import { toast } from '../../parts/toast'
import { usePageSearch } from '../../search'
import { t } from '../../text'
import { GuestTab } from '../vm/guest'
import { SeatVM, tabsOf } from './machine'

const Markdown = lazy(() => import('./markdown'))
const InfoDialog = lazy(() => import('../../parts/dialog').then(all => ({ default: all.InfoDialog })))

/** How long before the deadline the warning appears, in seconds. */
const soon = 15 * 60

const show = (item: Seat) => queries.setQueryData(seat(item.workshop_id).queryKey, item)

/** Shows a participant's sandbox or VM. On wide screens, the instructions appear next to it. */
export function Environment({ seat }: { seat: Seat }) {
  const left = (new Date(seat.deadline).getTime() - useNow()) / 1000
  const wide = useMediaQuery('(min-width: 1080px)', matchMedia('(min-width: 1080px)').matches)
  const search = usePageSearch()
  useReplaced(seat.machine)
  const task = !!seat.instructions?.trim()
  const [first, ...rest] = tabsOf(seat.kind === 'vm')
  const of = [first, ...(task && !wide ? (['task'] as const) : []), ...rest].map(tab => ({
    value: tab as string,
    name: t.workshop.tabs[tab],
  }))
  const chosen = of.find(tab => tab.value === search.tab)?.value ?? of[0]?.value ?? ''
  return (
    <main className="workshop">
      <Page
        title={seat.title || seat.workshop}
        beside={
          <span className="soft mine">
            <span className="cut">{seat.name}</span>
            {left > 0 && (
              <span className="until">
                {t.workshop.ends} <RelativeTime at={seat.deadline} />
              </span>
            )}
          </span>
        }
        actions={left > 0 && <Actions seat={seat} />}
      >
        {left > 0 && left < soon && (
          <p className="notice" role="status">
            <IconAlertTriangle size={15} />
            {t.workshop.soon(t.parts.ahead(span(left)))}
          </p>
        )}
        {left <= 0 ? (
          <Empty title={t.workshop.over} hint={t.workshop.overHint(t.parts.ahead(span(left + retention(seat))))}>
            {seat.machine && <Button onClick={() => download(seat)}>{t.workshop.download}</Button>}
          </Empty>
        ) : (
          <div className="bench">
            {task && wide && <Task seat={seat} />}
            <div className="machine">
              <Tabs name={seat.workshop} chosen={chosen} of={of} />
              <Suspense fallback={<Skeleton />}>
                {chosen === 'task' ? <Task seat={seat} /> : <Part seat={seat} chosen={chosen} />}
              </Suspense>
            </div>
          </div>
        )}
      </Page>
      <Confirmations />
    </main>
  )
}

/** The IDs of the environments that this tab requested. */
const requested = new Set<string>()

/** Notifies the participant when the environment was replaced by a request from outside this tab. */
function useReplaced(machine: string | undefined) {
  const last = useRef(machine)
  useEffect(() => {
    if (last.current && machine && last.current !== machine && !requested.has(machine))
      toast({ text: t.workshop.replaced, state: 'lost' })
    last.current = machine ?? last.current
  }, [machine])
}

/** Switches to an environment that this tab requested. */
function take(next: Seat) {
  if (next.machine) requested.add(next.machine)
  show(next)
}

/** Returns how long environments are retained after the deadline, in seconds. */
const retention = (seat: Seat) => (new Date(seat.delete_at).getTime() - new Date(seat.deadline).getTime()) / 1000

function Task({ seat }: { seat: Seat }) {
  return (
    // biome-ignore lint/a11y/noNoninteractiveTabindex: must be focusable for keyboard scrolling
    <article className="task" tabIndex={0} aria-label={t.workshop.tabs.task}>
      <Suspense fallback={<Skeleton />}>
        <Markdown text={seat.instructions ?? ''} workshop={seat.workshop_id} />
      </Suspense>
    </article>
  )
}

function download(seat: Seat) {
  const name = `${seat.workshop}.zip`
  void act({ done: '', run: () => fetchAndSave(`/v1/workshops/${seat.workshop_id}/place/work`, name) })
  toast({ text: t.workshop.downloading, state: 'succeeded' })
}

function Actions({ seat }: { seat: Seat }) {
  const [link, setLink] = useState(false)
  const restart = () =>
    confirmAction({
      title: t.workshop.restartTitle,
      text: t.workshop.restartText,
      verb: t.workshop.restart,
      done: t.workshop.restarting,
      run: async () => take(await restartSeat(seat.workshop_id)),
    })
  const again = () =>
    confirmAction({
      title: t.workshop.resetTitle,
      text: t.workshop.resetText,
      verb: t.workshop.reset,
      done: t.workshop.resetDone,
      run: async () => take(await resetSeat(seat.workshop_id)),
    })
  return (
    <>
      <Menu position="bottom-end" shadow="md" width={230}>
        <Menu.Target>
          <Button variant="default">{t.parts.more}</Button>
        </Menu.Target>
        <Menu.Dropdown>
          {seat.link && <Menu.Item onClick={() => setLink(true)}>{t.workshop.link}</Menu.Item>}
          <Menu.Item onClick={() => download(seat)}>{t.workshop.download}</Menu.Item>
          <Menu.Item onClick={restart}>{t.workshop.restart}</Menu.Item>
          <Menu.Item onClick={again}>{t.workshop.reset}</Menu.Item>
        </Menu.Dropdown>
      </Menu>
      {link && (
        <Suspense>
          <InfoDialog title={t.workshop.link} close={() => setLink(false)}>
            <p>{t.workshop.linkText}</p>
            <Command text={seat.link ?? ''} />
          </InfoDialog>
        </Suspense>
      )}
    </>
  )
}

function Part({ seat, chosen }: { seat: Seat; chosen: string }) {
  const id = seat.machine ?? ''
  if (seat.state === 'stopping') return <Empty title={t.workshop.stopping} />
  if (seat.state !== 'running') return <Off seat={seat} />
  if (seat.kind !== 'vm') return <GuestTab id={id} tab={chosen} proxy={seat} />
  return (
    <>
      {(chosen === 'screen' || chosen === 'serial') && (
        <div className="entry-facts">
          <Facts
            of={[
              [t.workshop.user, seat.user],
              [t.workshop.password, seat.password && <Copied text={seat.password} what={t.workshop.password} />],
            ]}
          />
        </div>
      )}
      <SeatVM id={id} tab={chosen} proxy={seat} password={seat.password} />
    </>
  )
}

/** Shown for a stopped or failed environment. Joining again starts or replaces it. */
function Off({ seat }: { seat: Seat }) {
  const [busy, run] = useAct()
  return (
    <Empty title={t.workshop.off} hint={seat.state ? t.workshop.offHint : t.workshop.failedHint}>
      {seat.state && <State is={seat.state} />}
      <Button
        loading={busy}
        onClick={() => void run({ done: t.workshop.started, run: async () => take(await join(seat.workshop_id)) })}
      >
        {t.workshop.start}
      </Button>
    </Empty>
  )
}
