import type { ReactNode } from 'react'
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

/** Renders content that needs the guest agent, or explains why it is not available. */
export function WithAgent({ vm, children }: { vm: VM; children: ReactNode }) {
  if (hasAgent(vm)) return children
  if (vm.state !== 'running') return <Empty title={t.vms.off} />
  if (vm.readiness === 'booting') return <Empty title={t.vms.booting} hint={t.vms.bootingHint} />
  return <Empty title={t.vms.noAgent} hint={t.vms.noAgentHint} />
}
