import { IconBook } from '@tabler/icons-react'
import { useRouterState } from '@tanstack/react-router'
import { t } from '../text'

/** Maps the first segment of a page's path to its guide in docs/how-to. */
const guides: Record<string, string> = {
  sandboxes: 'run-commands.md',
  report: 'report-on-a-job.md',
  vms: 'vms.md',
  workshops: 'workshops.md',
  templates: 'templates.md',
  images: 'vm-images.md',
  volumes: 'volumes.md',
  networks: 'networks.md',
  secrets: 'secrets.md',
  nodes: 'join.md',
  servers: 'servers.md',
  events: 'monitor.md',
  audit: 'audit.md',
  users: 'users-and-sso.md',
  projects: 'projects-and-quotas.md',
  keys: 'api-keys.md',
}

/** Links to the guide for the current page. */
export function Guide() {
  const section = useRouterState({ select: state => state.location.pathname.split('/')[1] ?? '' })
  const file = guides[section] ?? 'console.md'
  return (
    <a
      href={`https://github.com/cloister-dev/cloister/blob/main/docs/how-to/${file}`}
      target="_blank"
      rel="noreferrer"
      aria-label={t.parts.guide}
      title={t.parts.guide}
    >
      <IconBook size={16} stroke={1.6} />
    </a>
  )
}
