import { TextInput } from '@mantine/core'
import { IconSearch } from '@tabler/icons-react'
import { useNavigate } from '@tanstack/react-router'
import { useEffect, useRef, useState } from 'react'
import type { Search } from '../search'
import { t } from '../text'
import { localMinute } from './format'
import { capturesKeys } from './rowkeys'

type Props = {
  value: string | undefined
  name?: string
  /** The query parameter. */
  field?: keyof Search
  /** The debounce delay, in milliseconds. */
  delay?: number
  /** Makes it an input for a local time, which the URL has in UTC. */
  time?: boolean
}

// A year that is still being typed passes unchanged.
const toLocal = (text: string) => (Date.parse(text) > 0 ? localMinute(new Date(text)) : text)
const toUTC = (text: string) => (Date.parse(text) > 0 ? new Date(text).toISOString() : text)

/** The filter input of a list. Its value is debounced and stored in the URL. */
export function Filter({ value: given, name = t.parts.filter, field = 'search', delay = 150, time }: Props) {
  const value = time && given ? toLocal(given) : given
  const [text, setText] = useState(value ?? '')
  const sent = useRef(value ?? '')
  const input = useRef<HTMLInputElement>(null)
  const navigate = useNavigate()
  useEffect(() => {
    if ((value ?? '') !== sent.current) {
      sent.current = value ?? ''
      setText(sent.current) // the back button or a link changed the URL
    }
  }, [value])
  useEffect(() => {
    if (text === sent.current) return
    const timer = setTimeout(() => {
      sent.current = text
      void navigate({
        to: '.',
        search: (old: Record<string, unknown>) => ({ ...old, [field]: (time ? toUTC(text) : text) || undefined }),
        replace: true,
      } as never)
    }, delay)
    return () => clearTimeout(timer)
  }, [text, navigate, field, delay, time])
  useEffect(() => {
    if (field !== 'search') return
    const press = (event: KeyboardEvent) => {
      if (event.key !== '/' || event.ctrlKey || event.metaKey || capturesKeys(event.target)) return
      event.preventDefault()
      input.current?.focus()
      input.current?.select()
    }
    addEventListener('keydown', press)
    return () => removeEventListener('keydown', press)
  }, [field])
  return (
    <TextInput
      ref={input}
      className="filter"
      type={time ? 'datetime-local' : 'search'}
      aria-label={name}
      title={field === 'search' ? t.parts.filterHint : undefined}
      placeholder={name}
      leftSection={time ? <span className="soft">{name}</span> : <IconSearch size={14} />}
      leftSectionWidth={time ? 46 : undefined}
      value={text}
      onChange={event => setText(event.currentTarget.value)}
      onKeyDown={event => event.key === 'Escape' && (text ? setText('') : event.currentTarget.blur())}
    />
  )
}

/** Reports whether every word of the search occurs in at least one of the texts. */
export function matches(search: string | undefined, ...texts: (string | undefined)[]): boolean {
  const all = texts.join(' ').toLowerCase()
  return (search ?? '')
    .toLowerCase()
    .split(/\s+/)
    .every(word => all.includes(word))
}
