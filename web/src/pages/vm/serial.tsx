import { apiUrl } from '../../api/client'
import { Empty } from '../../parts/message'
import { Terminal } from '../../parts/terminal'
import { t } from '../../text'
import type { VM } from './actions'

export default function Serial({ vm, address }: { vm: VM; address?: () => Promise<string> }) {
  if (vm.state !== 'running' && vm.state !== 'paused') return <Empty title={t.vms.off} hint={t.vms.offHint} />
  return (
    <Terminal
      key={vm.id}
      serial
      name={t.vms.tabs.serial}
      address={() => address?.() ?? apiUrl(`/v1/vms/${encodeURIComponent(vm.id)}/console`)}
    />
  )
}
