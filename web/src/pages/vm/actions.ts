import { api, forProject, type Schema, unwrap } from '../../api/client'
import { act } from '../../parts/act'
import { confirmAction } from '../../parts/confirm'
import { quote, shell } from '../../parts/format'
import { runBulk } from '../../parts/many'
import { t } from '../../text'

export type VM = Schema<'VM'>

type Verb = 'start' | 'stop' | 'restart' | 'reset' | 'pause' | 'resume'

export const kinds = ['vms', 'status']

/** Returns the request options that address a VM. */
export const at = (vm: VM) => ({ params: { path: { id: vm.id } }, ...forProject(vm) })

const powerAction = (vm: VM, verb: Verb, force: boolean) => ({
  done: t.vms.actionDone[verb](vm.name),
  command: shell`cloister vm ${verb} ${vm.name}` + (force ? ' --force' : ''),
  kinds,
  run: () =>
    unwrap(
      api.POST('/v1/vms/{id}/actions/{action}', {
        params: { path: { id: vm.id, action: verb } },
        body: force ? { grace_seconds: 0 } : {},
        ...forProject(vm),
      }),
    ),
})

/** Runs a power action that loses no data. */
export const power = (vm: VM, verb: Exclude<Verb, 'reset'>) => act(powerAction(vm, verb, false))

/** Stops or resets a VM without a guest shutdown, after a confirmation. */
export function cutPower(vm: VM, action: 'stop' | 'reset') {
  const verb = action === 'stop' ? t.vms.forceStop : t.vms.reset
  confirmAction({ ...powerAction(vm, action, action === 'stop'), title: `${verb} ${vm.name}?`, text: t.vms.cutPowerText, verb })
}

/** The CLI command of each boolean setting, with its words for true and false. */
const switches = {
  auto_start: ['autostart', 'on', 'off'],
  protected: ['protect', 'on', 'off'],
  closed_ports: ['ports', 'closed', 'open'],
} as const

/** Inverts a boolean setting of a VM. */
export function toggle(vm: VM, field: keyof typeof switches) {
  const [command, on, off] = switches[field]
  void act({
    done: t.vms.updated(vm.name),
    command: shell`cloister vm ${command} ${vm.name} ${vm[field] ? off : on}`,
    kinds,
    run: () => unwrap(api.PATCH('/v1/vms/{id}', { ...at(vm), body: { [field]: !vm[field] } })),
  })
}

const names = (all: VM[]) => all.map(item => quote(item.name)).join(' ')

/** Starts or stops several VMs. */
export const powerAll = (all: VM[], verb: 'start' | 'stop') =>
  runBulk({
    of: all,
    doing: t.vms.bulkProgress[verb] ?? '',
    done: t.vms.bulkDone[verb] ?? String,
    command: `cloister vm ${verb} ${names(all)}`,
    kinds,
    run: (item, signal) =>
      unwrap(
        api.POST('/v1/vms/{id}/actions/{action}', {
          params: { path: { id: item.id, action: verb } },
          body: {},
          signal,
          ...forProject(item),
        }),
      ),
  })

export const removeAll = (all: VM[], after: () => void) =>
  confirmAction({
    title: t.vms.removeAllTitle(all.length),
    text: t.vms.removeAllText(all.map(item => item.name).join(', ')),
    verb: t.vms.remove,
    run: async () =>
      void runBulk({
        of: all,
        doing: t.vms.removing,
        done: t.vms.removedAll,
        command: `cloister vm rm ${names(all)}`,
        kinds,
        run: (item, signal) =>
          unwrap(api.DELETE('/v1/vms/{id}', { params: { path: { id: item.id } }, signal, ...forProject(item) })),
      }),
    after,
  })

export const remove = (vm: VM, after?: () => void) =>
  confirmAction({
    title: t.vms.removeTitle(vm.name),
    text: t.vms.removeText,
    verb: t.vms.remove,
    done: t.vms.removed(vm.name),
    command: shell`cloister vm rm ${vm.name}`,
    kinds,
    run: () => unwrap(api.DELETE('/v1/vms/{id}', { params: { path: { id: vm.id } }, ...forProject(vm) })),
    after,
  })
