// Runs before the main bundle loads: sets the color scheme and starts the first API requests.
{
  const stored = name => {
    try {
      return localStorage.getItem(name) ?? ''
    } catch {
      return '' // storage is unavailable: use the defaults
    }
  }
  const chosen = stored('mantine-color-scheme-value')
  const dark = chosen === 'dark' || (chosen !== 'light' && matchMedia('(prefers-color-scheme: dark)').matches)
  document.documentElement.setAttribute('data-mantine-color-scheme', dark ? 'dark' : 'light')

  const page = location.pathname.replace(/^\/console\/?/, '')
  const lists = { '': ['/v1/status'], sandboxes: ['/v1/sandboxes?limit=200', '/v1/status'] }
  if (!/^(login|workshop|shared-vm)$/.test(page)) {
    const project = stored('cloister-project')
    const headers = project ? { 'X-Cloister-Project': project } : {}
    const whoami = fetch('/v1/whoami')
    // src/api/early.ts consumes each response once.
    globalThis.early = { '/v1/whoami': whoami }
    const rest = location.search ? [] : (lists[page] ?? [])
    for (const path of rest)
      globalThis.early[path] = whoami.then(response => (response.ok ? fetch(path, { headers }) : undefined))
    for (const pending of Object.values(globalThis.early)) pending.catch(() => {}) // on failure, the caller repeats the request
  }
}
