import { Button, TextInput } from '@mantine/core'
import { useQuery } from '@tanstack/react-query'
import { type FormEvent, useCallback, useEffect, useState } from 'react'
import { ApiError } from '../api/client'
import { queries } from '../api/queries'
import { join, preview, type Seat, seat } from '../api/seat'
import { moment } from '../parts/format'
import { Logo } from '../parts/logo'
import { Empty, Failed, Skeleton } from '../parts/message'
import { t } from '../text'
import { Environment } from './workshop/environment'
import '../styles/login.css'
import '../styles/workshop.css'

/** The token prefix of a personal link. A shared link has a different prefix. */
const own = 'wsp_'
const remembered = 'cloister-workshop'

type Link = { id: string; token: string }

/** Reads the workshop and token from the URL and removes the token from the history. Falls back to the last workshop of this tab or browser. */
function opened(): Link {
  const [id = '', token = ''] = location.hash.slice(1).split(':')
  if (!id) return { id: sessionStorage.getItem(remembered) ?? localStorage.getItem(remembered) ?? '', token: '' }
  sessionStorage.setItem(remembered, id)
  localStorage.setItem(remembered, id)
  if (token) history.replaceState(history.state, '', location.pathname)
  return { id, token }
}

/** The participant's page: one sandbox or VM, and the instructions. */
export function Workshop() {
  const [link, setLink] = useState(opened)
  useEffect(() => {
    document.title = `${t.workshop.title} · ${t.frame.name}`
    const again = () => location.hash && setLink(opened()) // the user opened another link in this tab
    addEventListener('hashchange', again)
    return () => removeEventListener('hashchange', again)
  }, [])
  if (!link.id) return <Empty title={t.workshop.noLink} hint={t.workshop.noLinkHint} />
  return <Entrance key={`${link.id}:${link.token}`} link={link} entered={() => setLink({ id: link.id, token: '' })} />
}

function Entrance({ link: { id, token }, entered }: { link: Link; entered: () => void }) {
  const found = useQuery({ ...seat(id), enabled: !token.startsWith(own) }) // a personal link overrides this browser's existing seat
  const [other, setOther] = useState(false)
  const enter = useCallback(
    async (name: string) => {
      queries.setQueryData(seat(id).queryKey, await join(id, token, name, other))
      entered()
    },
    [id, token, other, entered],
  )
  if (token.startsWith(own)) return <Join own link={{ id, token }} enter={enter} />
  if (found.isPending) return <Skeleton />
  const rejected = found.error instanceof ApiError && (found.error.status === 401 || found.error.status === 403)
  if (found.data && !rejected && !other)
    return token ? (
      <AlreadyJoined seat={found.data} enter={entered} other={() => setOther(true)} />
    ) : (
      <Environment seat={found.data} />
    )
  if (token) return <Join link={{ id, token }} enter={enter} />
  if (rejected) return <Closed was={found.data?.title ?? found.data?.workshop} />
  return <Failed error={found.error as Error} retry={() => void found.refetch()} />
}

/** Shown when a browser that has a seat opens the shared link. On a shared computer, this may be a different person. */
function AlreadyJoined({ seat, enter, other }: { seat: Seat; enter: () => void; other: () => void }) {
  return (
    <main className="login">
      <h1>{seat.title || seat.workshop}</h1>
      <p className="soft">{seat.name ? t.workshop.alreadyJoinedAs(seat.name) : t.workshop.alreadyJoined}</p>
      <Button size="sm" onClick={enter}>
        {t.workshop.resume}
      </Button>
      <Button size="sm" variant="default" onClick={other}>
        {t.workshop.other}
      </Button>
    </main>
  )
}

/** Shown when the server rejects the seat: the workshop has ended or the link is no longer valid. */
function Closed({ was }: { was?: string }) {
  return (
    <main className="login">
      <Logo size={36} />
      <h1>{was ? t.workshop.closed(was) : t.workshop.invalidLink}</h1>
      <p className="soft">{was ? t.workshop.closedHint : t.workshop.invalidLinkHint}</p>
    </main>
  )
}

function Join({ own: mine, link, enter }: { own?: boolean; link: Link; enter: (name: string) => Promise<void> }) {
  const { data: about, error: rejected } = useQuery(preview(link.id, link.token))
  const [busy, setBusy] = useState(false)
  const [error, setError] = useState('')
  const submit = useCallback(
    async (name: string) => {
      setBusy(true)
      setError('')
      try {
        await enter(name)
      } catch (err) {
        setError((err as Error).message)
        setBusy(false)
      }
    },
    [enter],
  )
  // biome-ignore lint/correctness/useExhaustiveDependencies: a personal link joins once, on mount
  useEffect(() => {
    if (mine) void submit('')
  }, [])
  if (rejected instanceof ApiError && rejected.status === 403) return <Closed />
  if (about && !mine && Date.parse(about.deadline) <= Date.now()) return <Closed was={about.title} />
  return (
    <main className="login">
      <Logo size={36} />
      <h1>{about?.title ?? t.workshop.title}</h1>
      {about && <p>{t.workshop.openUntil(moment(about.deadline))}</p>}
      <p className="soft" role="status">
        {busy ? t.workshop.creating : mine ? t.workshop.ownText : t.workshop.joinText}
      </p>
      <form
        className="form"
        onSubmit={(event: FormEvent<HTMLFormElement>) => {
          event.preventDefault()
          void submit(String(new FormData(event.currentTarget).get('name') ?? '').trim())
        }}
      >
        {!mine && (
          <TextInput
            size="sm"
            name="name"
            label={t.workshop.name}
            description={t.workshop.nameHint}
            autoComplete="name"
            maxLength={50}
            data-autofocus
          />
        )}
        {error && (
          <p className="error" role="alert">
            {error}
          </p>
        )}
        <Button type="submit" size="sm" loading={busy}>
          {error ? t.parts.retry : t.workshop.join}
        </Button>
      </form>
    </main>
  )
}
