import { infiniteQueryOptions, QueryClient, queryOptions } from '@tanstack/react-query'
import { api, backoff, isTransient, type Schema, unwrap, unwrapResponse } from './client'
import type { SandboxFilter } from './patch'

/** Cached data stays fresh until the event stream invalidates it. After a transient error, a query polls until it succeeds. */
export const queries = new QueryClient({
  defaultOptions: {
    queries: {
      staleTime: Number.POSITIVE_INFINITY,
      gcTime: 10 * 60_000,
      refetchOnWindowFocus: false,
      retry: (count, err) => isTransient(err) && count < 2,
      retryDelay: backoff,
      refetchInterval: query => isTransient(query.state.error) && 5000,
    },
    mutations: { retry: false },
  },
})

const pageSize = 200

/** Loads sandboxes page by page as the user scrolls. Each response includes the total count. */
export const sandboxes = (filter: SandboxFilter) =>
  infiniteQueryOptions({
    queryKey: ['sandboxes', 'list', filter],
    initialPageParam: '',
    queryFn: async ({ pageParam, signal }) => {
      const query = { ...filter, state: filter.state || undefined, limit: pageSize, next: pageParam || undefined }
      const result = await unwrapResponse(api.GET('/v1/sandboxes', { params: { query: query as never }, signal }))
      const total = result.response.headers.get('X-Total-Count')
      return {
        rows: result.data,
        next: result.response.headers.get('X-Next-Token') ?? '',
        total: total === null ? undefined : Number(total),
      }
    },
    getNextPageParam: last => last.next || undefined,
  })

export const sandbox = (id: string) =>
  queryOptions({
    queryKey: ['sandboxes', 'one', id],
    queryFn: ({ signal }) => unwrap(api.GET('/v1/sandboxes/{id}', { params: { path: { id } }, signal })),
  })

export const status = queryOptions({
  queryKey: ['status'],
  queryFn: ({ signal }) => unwrap(api.GET('/v1/status', { signal })),
})

export const nodes = queryOptions({
  queryKey: ['nodes'],
  queryFn: ({ signal }) => unwrap(api.GET('/v1/nodes', { signal })),
  staleTime: 5000, // no event reports changes in usage or last-seen time
})

export const servers = queryOptions({
  queryKey: ['servers'],
  queryFn: ({ signal }) => unwrap(api.GET('/v1/servers', { signal })),
  staleTime: 5000, // no event reports changes in lag
  refetchInterval: 5000,
})

export const templates = queryOptions({
  queryKey: ['templates'],
  queryFn: ({ signal }) => unwrap(api.GET('/v1/templates', { signal })),
})

/** No event reports the end of a boot, so a VM is polled until then. */
const settling = (vm?: Schema<'VM'>) => vm?.readiness === 'booting' || vm?.state === 'stopping'

const byName = (all: Schema<'VM'>[]) => all.toSorted((a, b) => a.name.localeCompare(b.name, undefined, { numeric: true }))

export const vms = queryOptions({
  queryKey: ['vms'],
  queryFn: ({ signal }) => unwrap(api.GET('/v1/vms', { signal })),
  select: byName,
  refetchInterval: ({ state }) => (state.data?.some(settling) || isTransient(state.error)) && 5000,
})

export const orphanVMs = queryOptions({
  queryKey: ['vms', 'orphans', 'list'],
  queryFn: ({ signal }) => unwrap(api.GET('/v1/orphans/vms', { signal })),
  staleTime: 0, // no event announces an orphan
})

export const vm = (id: string) =>
  queryOptions({
    queryKey: ['vms', id],
    queryFn: ({ signal }) => unwrap(api.GET('/v1/vms/{id}', { params: { path: { id } }, signal })),
    refetchInterval: ({ state }) => (settling(state.data) ? 2000 : 10_000),
  })

export const workshops = queryOptions({
  queryKey: ['workshops'],
  queryFn: ({ signal }) => unwrap(api.GET('/v1/workshops', { signal })),
})

export const workshop = (id: string) =>
  queryOptions({
    queryKey: ['workshops', id],
    queryFn: ({ signal }) => unwrap(api.GET('/v1/workshops/{id}', { params: { path: { id } }, signal })),
  })

export const images = queryOptions({
  queryKey: ['images'],
  queryFn: ({ signal }) => unwrap(api.GET('/v1/images', { signal })),
})

export const volumes = queryOptions({
  queryKey: ['volumes'],
  queryFn: ({ signal }) => unwrap(api.GET('/v1/volumes', { signal })),
})

export const storageClasses = queryOptions({
  queryKey: ['volumes', 'classes'],
  queryFn: ({ signal }) => unwrap(api.GET('/v1/storage-classes', { signal })),
})

export const networks = queryOptions({
  queryKey: ['networks'],
  queryFn: ({ signal }) => unwrap(api.GET('/v1/networks', { signal })),
})

export const snapshots = (sandbox?: string) =>
  queryOptions({
    queryKey: ['templates', 'snapshots', sandbox ?? ''],
    queryFn: ({ signal }) => unwrap(api.GET('/v1/snapshots', { params: { query: { sandbox, limit: 100 } }, signal })),
  })

export const users = queryOptions({
  queryKey: ['users'],
  queryFn: ({ signal }) => unwrap(api.GET('/v1/users', { signal })),
})

export const user = (name: string) =>
  queryOptions({
    queryKey: ['users', name],
    queryFn: ({ signal }) => unwrap(api.GET('/v1/users/{name}', { params: { path: { name } }, signal })),
  })

export const projects = queryOptions({
  queryKey: ['projects'],
  queryFn: ({ signal }) => unwrap(api.GET('/v1/projects', { signal })),
})

export const project = (name: string) =>
  queryOptions({
    queryKey: ['projects', name],
    queryFn: ({ signal }) => unwrap(api.GET('/v1/projects/{name}', { params: { path: { name } }, signal })),
  })

export const keys = queryOptions({
  queryKey: ['keys'],
  queryFn: ({ signal }) => unwrap(api.GET('/v1/keys', { signal })),
})

export type EventFilter = { sandbox?: string; type?: string; limit?: number }

/** Lists events, newest first. */
export const events = (filter: EventFilter) =>
  queryOptions({
    queryKey: ['events', filter],
    queryFn: async ({ signal }) =>
      (await unwrap(api.GET('/v1/events', { params: { query: { limit: 200, ...filter } }, signal }))).toReversed(),
  })
