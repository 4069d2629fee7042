import { Button, Menu } from '@mantine/core'
import { useNavigate } from '@tanstack/react-router'
import { useState } from 'react'
import { apiUrl } from '../../api/client'
import { usePermissions } from '../../api/me'
import { saveURL } from '../../parts/save'
import { toast } from '../../parts/toast'
import { t } from '../../text'
import { cutPower, power, remove, toggle, type VM } from './actions'
import { DiscsForm, SaveImageForm } from './disk-forms'
import { DuplicateForm, MoveForm, RenameForm, ResizeForm } from './forms'
import { EgressForm, PasswordForm } from './security-forms'
import { hasAgent } from './state'

/** The dialogs, by the key of their label. */
const forms = {
  rename: RenameForm,
  resize: ResizeForm,
  duplicate: DuplicateForm,
  move: MoveForm,
  saveImage: SaveImageForm,
  changeDiscs: DiscsForm,
  resetPassword: PasswordForm,
  editEgress: EgressForm,
}

function exportDisk(vm: VM) {
  saveURL(apiUrl(`/v1/vms/${vm.id}/export`, { project: vm.project }))
  toast({ text: t.vms.exporting, state: 'succeeded' })
}

const saveScreenshot = (vm: VM) => saveURL(apiUrl(`/v1/vms/${vm.id}/screenshot`, { project: vm.project }), `${vm.name}.png`)

export function Actions({ vm }: { vm: VM }) {
  const navigate = useNavigate()
  const can = usePermissions()
  const [open, setOpen] = useState<keyof typeof forms>()
  const running = vm.state === 'running'
  const paused = vm.state === 'paused' || vm.state === 'suspended'
  const off = vm.state === 'stopped' || vm.state === 'crashed'
  const item = (label: string, run: () => unknown, enabled = true) => (
    <Menu.Item disabled={!enabled} onClick={run}>
      {label}
    </Menu.Item>
  )
  const form = (name: keyof typeof forms, enabled = true) => item(t.vms[name], () => setOpen(name), enabled)
  const OpenForm = open && forms[open]
  return (
    <>
      {off && <Button onClick={() => void power(vm, 'start')}>{t.vms.start}</Button>}
      {paused && <Button onClick={() => void power(vm, 'resume')}>{t.vms.resume}</Button>}
      {(running || paused) && (
        <Button variant="default" onClick={() => void power(vm, 'stop')}>
          {t.vms.stop}
        </Button>
      )}
      <Menu position="bottom-end" shadow="md" width={220}>
        <Menu.Target>
          <Button variant="default">{t.parts.more}</Button>
        </Menu.Target>
        <Menu.Dropdown mah="80dvh" style={{ overflowY: 'auto' }}>
          {item(t.vms.restart, () => power(vm, 'restart'), running)}
          {item(t.vms.pause, () => power(vm, 'pause'), running)}
          {item(t.vms.screenshot, () => saveScreenshot(vm), running || vm.state === 'paused')}
          {item(t.vms.reset, () => cutPower(vm, 'reset'), running)}
          {item(t.vms.forceStop, () => cutPower(vm, 'stop'), !off)}
          <Menu.Divider />
          {!off && <Menu.Label>{t.vms.stopFirst}</Menu.Label>}
          {form('saveImage', off)}
          {item(t.vms.export, () => exportDisk(vm), off)}
          {form('duplicate', off)}
          {form('resize', off)}
          {form('changeDiscs', off)}
          <Menu.Divider />
          {form('rename')}
          {can.operateCluster && form('move', off || running)}
          {form('resetPassword', hasAgent(vm))}
          {form('editEgress')}
          {item(vm.closed_ports ? t.vms.openPorts : t.vms.closePorts, () => toggle(vm, 'closed_ports'))}
          {item(vm.auto_start ? t.vms.autoOff : t.vms.autoOn, () => toggle(vm, 'auto_start'))}
          {item(vm.protected ? t.vms.unprotect : t.vms.protect, () => toggle(vm, 'protected'))}
          <Menu.Item color="red" disabled={vm.protected} onClick={() => remove(vm, () => void navigate({ to: '/vms' }))}>
            {t.vms.remove}
          </Menu.Item>
        </Menu.Dropdown>
      </Menu>
      {OpenForm && <OpenForm vm={vm} close={() => setOpen(undefined)} />}
    </>
  )
}
