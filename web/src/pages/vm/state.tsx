import type { ReactNode } from 'react'
import { shell } from '../../parts/format'
import { Empty } from '../../parts/message'
import { State } from '../../parts/state'
import { t } from '../../text'
import type { VM } from './actions'

/** Shows a VM's state, or Booting until its guest agent responds. */
export function VMState({ vm }: { vm: VM }) {
  return <State is={vm.readiness === 'booting' ? 'booting' : vm.state} />
}

/** Reports whether the guest agent can be used. Older nodes report no readiness. */
export const hasAgent = (vm: VM) => vm.state === 'running' && (vm.readiness ?? 'ready') === 'ready'

/** Renders content that needs the guest agent, or explains why it is not available. Participants have no CLI. */
export function WithAgent({ vm, hasCLI, children }: { vm: VM; hasCLI?: boolean; children: ReactNode }) {
  if (hasAgent(vm)) return children
  if (vm.state !== 'running') return <Empty title={t.vms.off} />
  if (vm.readiness === 'booting') return <Empty title={t.vms.booting} hint={t.vms.bootingHint} />
  if (!hasCLI) return <Empty title={t.vms.noAgent} hint={t.vms.noAgentHint} />
  const command = shell`cloister vm agent | cloister vm ssh ${vm.name} -- sudo sh`
  return <Empty title={t.vms.noAgent} hint={`${t.vms.noAgentHint} ${t.vms.startAgent}`} command={command} />
}
