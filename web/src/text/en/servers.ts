import { plural } from './plural'

export const servers = {
  title: 'Servers',
  add: 'Add server',
  joinWarning: 'The token grants all secrets of the cluster. Failover needs three servers.',
  name: 'Name',
  role: 'Role',
  roles: { leader: 'Leader', standby: 'Standby', learner: 'Learner' } as Record<string, string>,
  state: 'State',
  lag: 'Replication lag',
  behind: (entries: number, images: number) =>
    plural(entries, 'entry', 'entries') + (images > 0 ? `, ${plural(images, 'image', 'images')}` : ''),
  address: 'Address',
  version: 'Version',
  tolerance: (count: number) => (count > 0 ? `${plural(count, 'server', 'servers')} can fail` : 'No failover'),
  lead: 'Make leader',
  leading: (name: string) => `Moving the leadership to ${name}`,
  remove: 'Remove',
  removeTitle: (name: string) => `Remove server ${name}?`,
  removeText: 'Its node is removed too, so drain it first. Its disk has the cluster’s secrets until you purge the host.',
  removed: (name: string) => `Server ${name} removed`,
}
