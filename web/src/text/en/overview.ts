import { plural } from './plural'

export const overview = {
  title: 'Overview',
  attention: 'Health',
  healthy: 'All systems normal',
  sandboxes: 'Sandboxes',
  vms: 'Virtual machines',
  capacity: 'Allocated, with overcommit',
  nodes: 'Nodes',
  latest: 'Recent events',
  allEvents: 'All events',
  cpu: 'vCPUs',
  gpus: 'GPUs',
  memory: 'Memory',
  disk: 'Disk',
  workloads: (sandboxes: number, vms: number) => `${plural(sandboxes, 'sandbox', 'sandboxes')}, ${plural(vms, 'VM')}`,
  nodeBusy: (name: string, resource: string, part: string) => `${resource} usage on ${name} is ${part}`,
  nodeDown: (name: string, span: string, count: number) =>
    `${name} has been unreachable for ${span}${count ? ` (${plural(count, 'sandbox', 'sandboxes')})` : ''}`,
  nodeProblem: (name: string, detail: string) => `On ${name}, ${detail}`,
  nodeDisk: (name: string, why: string) => `${name} is unschedulable: ${why}`,
  nodeStuck: (name: string, why: string) => `The drain of ${name} is stalled: ${why}`,
  nodeClock: (name: string, seconds: number) =>
    `The clock of ${name} is ${Math.abs(seconds).toFixed(1)} s ${seconds > 0 ? 'ahead' : 'behind'}`,
  outdated: (names: string[]) => `Upgrade needed: ${names.join(', ')} ${names.length === 1 ? 'runs' : 'run'} an older version`,
  noBackup: 'No backup',
  lastBackup: (span: string) => `Last backup ${span} ago`,
  backupFailed: (why: string) => `Scheduled backups fail: ${why}`,
  restorePending: 'A restore is pending: run “cloister restore finish” on the server',
  sandboxesIn: (count: number, state: string) => `${plural(count, 'sandbox', 'sandboxes')} ${state}`,
  vmCrashed: (names: string[]) =>
    `${names.slice(0, 3).join(', ')}${names.length > 3 ? ` and ${names.length - 3} more` : ''} crashed`,
  imageFailed: (name: string, why: string) => `Disk image ${name} failed: ${why}`,
  buildFailed: (name: string, why: string) => `The latest build of ${name} failed: ${why}`,
  waiting: (count: number, lack: 'capacity' | 'quota') => `${plural(count, 'create is', 'creates are')} waiting for ${lack}`,
  room: (count: number, setting: string) =>
    `Room for ${plural(count, 'more default sandbox', 'more default sandboxes')}, limited by ${setting}`,
  first: 'Get started',
  firstText: 'Run this on the server to configure the E2B SDKs for this cluster:',
  firstCommand: 'eval "$(sudo cloister env)"',
  none: 'None',
}
