import { useSearch } from '@tanstack/react-router'

const fields = [
  'search',
  'state',
  'node',
  'template',
  'tab',
  'new',
  'type',
  'path',
  'outcome',
  'since',
  'until',
  'metadata',
  'next',
  'sandbox',
  'build',
] as const

/** The query parameters of a page: its filters, the active tab and the open dialog. */
export type Search = Partial<Record<(typeof fields)[number], string>> & { over?: boolean }

export function validateSearch(given: Record<string, unknown>): Search {
  const out: Search = {}
  for (const name of fields) if (given[name] !== undefined && given[name] !== '') out[name] = String(given[name])
  if (given.over) out.over = true
  return out
}

export function usePageSearch(): Search {
  return useSearch({ strict: false })
}
