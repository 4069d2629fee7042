import { useInfiniteQuery, useQuery } from '@tanstack/react-query'
import { useNavigate } from '@tanstack/react-router'
import { type KeyboardEvent, useDeferredValue, useEffect, useMemo, useRef, useState } from 'react'
import { usePermissions } from '../api/me'
import { images, nodes, sandboxes, templates, vms, workshops } from '../api/queries'
import { matches } from '../parts/filter'
import { State } from '../parts/state'
import { t } from '../text'
import { setFinder } from './finder-store'
import { overview, pageGroups } from './pages'
import '../styles/finder.css'

type Found = {
  key: string
  kind: string
  name: string
  hint?: string
  state?: string
  to: string
  search?: Record<string, string>
}

/** The search dialog for pages, actions and resources. */
export default function Finder() {
  const [text, setText] = useState('')
  const [chosen, setChosen] = useState(0)
  const dialog = useRef<HTMLDialogElement>(null)
  const list = useRef<HTMLDivElement>(null)
  const navigate = useNavigate()
  const found = useFound(useDeferredValue(text.trim()))
  useEffect(() => dialog.current?.showModal(), [])
  useEffect(() => {
    list.current?.querySelector('[aria-selected=true]')?.scrollIntoView({ block: 'nearest' })
  })
  const go = (item: Found | undefined) => {
    if (!item) return
    setFinder(false)
    void navigate({ to: item.to, search: item.search } as never)
  }
  const press = (event: KeyboardEvent) => {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key]
    if (step) {
      event.preventDefault()
      setChosen(old => Math.max(0, Math.min(found.length - 1, old + step)))
    } else if (event.key === 'Enter') {
      event.preventDefault()
      go(found[chosen])
    }
  }
  return (
    // biome-ignore lint/a11y/useKeyWithClickEvents: the browser closes a dialog on Escape
    <dialog
      ref={dialog}
      className="finder"
      aria-label={t.frame.search}
      onClose={() => setFinder(false)}
      onClick={event => event.target === dialog.current && dialog.current.close()}
    >
      <input
        role="combobox"
        aria-expanded="true"
        aria-controls="found"
        aria-activedescendant={found[chosen] ? `found-${chosen}` : undefined}
        aria-label={t.frame.search}
        placeholder={t.finder.hint}
        value={text}
        onChange={event => {
          setText(event.currentTarget.value)
          setChosen(0)
        }}
        onKeyDown={press}
      />
      <div ref={list} id="found" role="listbox" aria-label={t.frame.search} tabIndex={-1}>
        {found.map((item, at) => (
          // biome-ignore lint/a11y/useKeyWithClickEvents: the search input handles the keyboard
          <div
            key={item.key}
            id={`found-${at}`}
            role="option"
            tabIndex={-1}
            aria-selected={at === chosen}
            onClick={() => go(item)}
            onPointerMove={() => setChosen(at)}
          >
            <span className="cut">{item.name}</span>
            {item.hint && <span className="soft cut">{item.hint}</span>}
            {item.state ? <State is={item.state} /> : <span className="soft">{item.kind}</span>}
          </div>
        ))}
        {found.length === 0 && <p className="soft">{t.finder.noResults(text)}</p>}
      </div>
      <footer className="soft small">{t.finder.keys}</footer>
    </dialog>
  )
}

function useFound(text: string): Found[] {
  const can = usePermissions()
  const nodeList = useQuery({ ...nodes, enabled: can.viewCluster })
  const vmList = useQuery({ ...vms, enabled: can.view })
  const disks = useQuery({ ...images, enabled: can.view }).data
  const classes = useQuery({ ...workshops, enabled: can.view }).data
  const all = useQuery({ ...templates, enabled: can.view })
  const sandboxList = useInfiniteQuery({ ...sandboxes({ search: text }), enabled: can.view && text.length > 1 })
  return useMemo(() => {
    const pages = [overview, ...pageGroups.flatMap(group => group.pages)].filter(page => can[page.needs])
    const found: Found[] = pages.map(page => ({ key: page.to, kind: t.finder.page, name: page.name, to: page.to }))
    found.push({ key: 'settings', kind: t.finder.page, name: t.frame.pages.settings, to: '/settings' })
    if (can.use) {
      found.push({
        key: 'new-sandbox',
        kind: t.finder.action,
        name: t.finder.newSandbox,
        to: '/sandboxes',
        search: { new: 'sandbox' },
      })
      found.push({ key: 'new-vm', kind: t.finder.action, name: t.finder.newVM, to: '/vms', search: { new: 'vm' } })
    }
    if (!text) return found
    for (const item of nodeList.data ?? [])
      found.push({
        key: item.id,
        kind: t.finder.node,
        name: item.name,
        hint: item.address,
        state: item.state,
        to: `/nodes/${item.id}`,
      })
    for (const item of vmList.data ?? [])
      found.push({ key: item.id, kind: t.finder.vm, name: item.name, hint: item.image, state: item.state, to: `/vms/${item.id}` })
    for (const item of all.data ?? [])
      found.push({
        key: item.id,
        kind: t.finder.template,
        name: item.names[0] ?? item.id,
        hint: item.id,
        to: `/templates/${item.id}`,
      })
    for (const { id, name, title } of classes ?? [])
      found.push({ key: id, kind: t.finder.workshop, name, hint: title, to: `/workshops/${id}` })
    for (const { name, project } of disks ?? [])
      found.push({ key: `${project}/${name}`, kind: t.finder.image, name, to: '/images', search: { search: name } })
    const named = found.filter(item => matches(text, item.name, item.hint, item.kind)).slice(0, 30)
    const rows = sandboxList.data?.pages[0]?.rows.slice(0, 20) ?? []
    return [
      ...named,
      ...rows.map(item => ({
        key: item.id,
        kind: t.finder.sandbox,
        name: item.id,
        hint: item.template,
        state: item.state,
        to: `/sandboxes/${item.id}`,
      })),
    ]
  }, [text, can, nodeList.data, vmList.data, all.data, sandboxList.data, disks, classes])
}
