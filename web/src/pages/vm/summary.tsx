import { Link } from '@tanstack/react-router'
import { usePermissions } from '../../api/me'
import { useNodeNames } from '../../api/names'
import { RelativeTime } from '../../parts/age'
import { Command, Copied } from '../../parts/copy'
import { shell, size } from '../../parts/format'
import { Facts, Panel } from '../../parts/page'
import { t } from '../../text'
import type { VM } from './actions'
import { Picture } from './screens'

export function Summary({ vm }: { vm: VM }) {
  const can = usePermissions()
  const name = useNodeNames()
  const node =
    vm.node_id &&
    (can.viewCluster ? (
      <Link className="link" to={`/nodes/${vm.node_id}`}>
        {name(vm.node_id)}
      </Link>
    ) : (
      vm.node_id
    ))
  return (
    <div className="panels">
      <Panel title={t.vms.details} side={<Copied text={vm.id} what={t.vms.id} />}>
        <Facts
          of={[
            [t.vms.reason, vm.state !== 'running' && vm.reason],
            [t.vms.stateChanged, vm.since && <RelativeTime at={vm.since} />],
            [t.vms.image, vm.image],
            [t.vms.node, node],
            [t.vms.user, vm.image && vm.user],
            [t.vms.createdAt, <RelativeTime key="made" at={vm.created_at} />],
            [t.vms.createdBy, vm.owner ?? vm.created_by],
            [t.vms.protected, vm.protected ? t.vms.yes : t.vms.no],
            [t.vms.autoStart, vm.auto_start ? t.vms.yes : t.vms.no],
          ]}
        />
      </Panel>
      <Panel title={t.vms.hardware}>
        <Facts
          of={[
            [t.vms.cpus, vm.cpus],
            [t.vms.accel, vm.accel && (vm.accel === 'kvm' ? t.vms.kvm : t.vms.tcg)],
            [t.vms.memory, size(vm.memory_bytes)],
            [t.vms.disk, size(vm.disk_bytes)],
            [t.vms.firmware, t.vms.firmwares[vm.firmware ?? 'bios']],
            [t.vms.devices, t.vms.profiles[vm.devices ?? 'virtio']],
            [t.vms.tpm, vm.tpm && t.vms.yes],
            [t.vms.discs, vm.isos?.join(', ')],
          ]}
        />
      </Panel>
      <Panel title={t.vms.tabs.screen}>
        <Link to="." search={{ tab: 'screen' }}>
          <Picture vm={vm} />
        </Link>
      </Panel>
      <Panel title={t.vms.networking}>
        <Facts
          of={[
            [t.vms.addresses, vm.addresses?.join(', ')],
            [t.vms.network, vm.network && `${vm.network} (${vm.network_address})`],
            [t.vms.tabs.ports, vm.closed_ports ? t.vms.portsClosed : t.vms.portsOpen],
            [
              t.vms.trafficToken,
              vm.closed_ports && vm.traffic_token && <Copied text={vm.traffic_token} what={t.vms.trafficToken} />,
            ],
            [t.vms.allowOut, vm.egress?.allow?.join(', ')],
            [t.vms.denyOut, vm.egress?.deny?.join(', ')],
          ]}
        />
      </Panel>
      <Panel title={t.vms.connect}>
        <div className="form">
          <Command text={shell`cloister vm ssh ${vm.name}`} />
          <Command text={shell`cloister vm console ${vm.name}`} />
          <Command text={shell`cloister vm vnc ${vm.name}`} />
          <Command text={shell`cloister vm connect ${vm.name} 22`} />
        </div>
      </Panel>
    </div>
  )
}
