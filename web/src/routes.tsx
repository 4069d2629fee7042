import { createRootRoute, createRoute, createRouter, lazyRouteComponent, Outlet, redirect } from '@tanstack/react-router'
import './api/sso-callback'
import { ApiError, onSessionExpired } from './api/client'
import { me } from './api/me'
import { queries, sandboxes } from './api/queries'
import { NotFound, RouteError } from './frame/errors'
import { Frame } from './frame/frame'
import { Starting } from './frame/starting'
import { validateSearch } from './search'

const root = createRootRoute({ component: Outlet, pendingComponent: Starting, notFoundComponent: NotFound, validateSearch })

const login = createRoute({
  getParentRoute: () => root,
  path: '/login',
  component: lazyRouteComponent(() => import('./pages/login'), 'Login'),
})

const workshop = createRoute({
  getParentRoute: () => root,
  path: '/workshop',
  component: lazyRouteComponent(() => import('./pages/workshop'), 'Workshop'),
})

const sharedVM = createRoute({
  getParentRoute: () => root,
  path: '/shared-vm',
  component: lazyRouteComponent(() => import('./pages/shared-vm'), 'SharedVM'),
})

const frame = createRoute({
  getParentRoute: () => root,
  id: 'frame',
  component: Frame,
  pendingComponent: Starting,
  beforeLoad: async ({ location }) => {
    try {
      await queries.ensureQueryData(me)
    } catch (err) {
      if (err instanceof ApiError && err.status === 401)
        throw redirect({ to: '/login', search: { next: location.pathname === '/' ? undefined : location.href } as never })
      throw err
    }
  },
})

// biome-ignore lint/suspicious/noExplicitAny: the types of a page's exports do not matter here
type Load = () => Promise<Record<string, any>>

const loads = new Map<string, Load>()

const page = (path: string, load: Load, name: string) => {
  loads.set(path, load)
  return createRoute({ getParentRoute: () => frame, path, component: lazyRouteComponent(load, name) })
}

const pages = [
  page('/', () => import('./pages/overview'), 'Overview'),
  page('/sandboxes', () => import('./pages/sandboxes'), 'Sandboxes'),
  page('/sandboxes/$id', () => import('./pages/sandbox'), 'SandboxPage'),
  page('/report', () => import('./pages/report'), 'ReportPage'),
  page('/vms', () => import('./pages/vms'), 'VMs'),
  page('/vms/$id', () => import('./pages/vm'), 'VMPage'),
  page('/workshops', () => import('./pages/workshops'), 'Workshops'),
  page('/workshops/$id', () => import('./pages/workshop-host'), 'WorkshopHost'),
  page('/workshops/$id/$participant', () => import('./pages/workshop/seat'), 'WorkshopSeat'),
  page('/templates', () => import('./pages/templates'), 'Templates'),
  page('/templates/$id', () => import('./pages/template'), 'TemplatePage'),
  page('/images', () => import('./pages/images'), 'Images'),
  page('/volumes', () => import('./pages/volumes'), 'Volumes'),
  page('/networks', () => import('./pages/networks'), 'Networks'),
  page('/secrets', () => import('./pages/secrets'), 'Secrets'),
  page('/nodes', () => import('./pages/nodes'), 'Nodes'),
  page('/nodes/$id', () => import('./pages/node'), 'NodePage'),
  page('/servers', () => import('./pages/servers'), 'Servers'),
  page('/events', () => import('./pages/events'), 'Events'),
  page('/audit', () => import('./pages/audit'), 'Audit'),
  page('/users', () => import('./pages/users'), 'Users'),
  page('/users/$id', () => import('./pages/user'), 'UserPage'),
  page('/projects', () => import('./pages/projects'), 'Projects'),
  page('/projects/$id', () => import('./pages/project'), 'ProjectPage'),
  page('/keys', () => import('./pages/keys'), 'Keys'),
  page('/settings', () => import('./pages/settings'), 'Settings'),
]

// Load the first page's code in parallel with the session and the sandbox list.
const first = location.pathname.replace(/^\/console/, '').replace(/\/$/, '') || '/'
const load = loads.get(first) ?? loads.get(first.replace(/[^/]+$/, '$id'))
if (load) {
  void load().catch(() => {}) // the router retries and reports the error
  void queries.prefetchQuery(me).then(() => {
    const { search, state, node, template } = validateSearch(Object.fromEntries(new URLSearchParams(location.search)))
    if (first === '/sandboxes' && queries.getQueryData(me.queryKey))
      return queries.prefetchInfiniteQuery(sandboxes({ search, state, node, template }))
  })
}

export const router = createRouter({
  routeTree: root.addChildren([login, workshop, sharedVM, frame.addChildren(pages)]),
  basepath: '/console',
  defaultPreload: 'intent',
  defaultPendingMs: 200,
  defaultErrorComponent: RouteError,
  defaultNotFoundComponent: NotFound,
  scrollRestoration: true,
  scrollToTopSelectors: ['#page'],
})

// When the session expires or is revoked, redirect to the login page and return here afterwards.
onSessionExpired(() => {
  const { pathname, href } = router.state.location
  if (pathname === '/login' || queries.getQueryData(me.queryKey) === undefined) return
  queries.removeQueries({ queryKey: me.queryKey })
  void router.navigate({ to: '/login', search: { next: href, over: true } as never })
})

// A chunk can fail to load because the server was upgraded. Reload the page, at most once every 10 seconds.
addEventListener('vite:preloadError', () => {
  const key = 'cloister-reloaded'
  if (Date.now() - Number(sessionStorage.getItem(key) ?? 0) < 10_000) return
  // Do not reload while the server is unreachable: the user would lose the current page.
  void fetch('/console/first.js', { method: 'HEAD', cache: 'no-store' }).then(
    answer => {
      if (!answer.ok) return
      sessionStorage.setItem(key, String(Date.now()))
      location.reload()
    },
    () => {},
  )
})
