import {
  IconActivity,
  IconBox,
  IconChartDots,
  IconCpu,
  IconDatabase,
  IconDeviceDesktop,
  IconDisc,
  IconFolders,
  IconHistory,
  IconKey,
  IconLayoutGrid,
  IconLock,
  IconNetwork,
  IconSchool,
  IconServer2,
  IconStack2,
  IconUsers,
} from '@tabler/icons-react'
import type { ComponentType } from 'react'
import type { Permissions } from '../api/me'
import { t } from '../text'

export type PageLink = {
  to: string
  name: string
  icon: ComponentType<{ size?: number; stroke?: number }>
  /** The permission required to view the page. */
  needs: keyof Permissions
}

const { pages, groups } = t.frame

export const overview: PageLink = { to: '/', name: pages.overview, icon: IconLayoutGrid, needs: 'view' }

/** All pages, in navigation order. */
export const pageGroups: { name: string; pages: PageLink[] }[] = [
  {
    name: groups.compute,
    pages: [
      { to: '/sandboxes', name: pages.sandboxes, icon: IconBox, needs: 'view' },
      { to: '/report', name: pages.report, icon: IconChartDots, needs: 'view' },
      { to: '/vms', name: pages.vms, icon: IconDeviceDesktop, needs: 'view' },
      { to: '/workshops', name: pages.workshops, icon: IconSchool, needs: 'view' },
      { to: '/templates', name: pages.templates, icon: IconStack2, needs: 'view' },
      { to: '/images', name: pages.images, icon: IconDisc, needs: 'view' },
    ],
  },
  {
    name: groups.data,
    pages: [
      { to: '/volumes', name: pages.volumes, icon: IconDatabase, needs: 'view' },
      { to: '/networks', name: pages.networks, icon: IconNetwork, needs: 'view' },
      { to: '/secrets', name: pages.secrets, icon: IconLock, needs: 'view' },
    ],
  },
  {
    name: groups.cluster,
    pages: [
      { to: '/nodes', name: pages.nodes, icon: IconCpu, needs: 'viewCluster' },
      { to: '/servers', name: pages.servers, icon: IconServer2, needs: 'viewCluster' },
      { to: '/events', name: pages.events, icon: IconActivity, needs: 'view' },
      { to: '/audit', name: pages.audit, icon: IconHistory, needs: 'manage' },
    ],
  },
  {
    name: groups.access,
    pages: [
      { to: '/users', name: pages.users, icon: IconUsers, needs: 'manage' },
      { to: '/projects', name: pages.projects, icon: IconFolders, needs: 'viewCluster' },
      { to: '/keys', name: pages.keys, icon: IconKey, needs: 'manage' },
    ],
  },
]
