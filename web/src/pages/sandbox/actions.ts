import { api, forProject, type Schema, unwrap } from '../../api/client'
import { act } from '../../parts/act'
import { confirmAction } from '../../parts/confirm'
import { shell } from '../../parts/format'
import { runBulk } from '../../parts/many'
import { t } from '../../text'
import { bestKind, kindFlag } from './engine'

type Sandbox = Schema<'Sandbox'>

const at = (sandbox: Sandbox) => ({ params: { path: { id: sandbox.id } }, ...forProject(sandbox) })
const kinds = ['sandboxes', 'status']

export const pause = (sandbox: Sandbox) =>
  act({
    done: (bestKind(sandbox) === 'files' ? t.sandboxes.pausedFiles : t.sandboxes.paused)(sandbox.id),
    command: shell`cloister sandbox pause ${sandbox.id}` + kindFlag(sandbox),
    kinds,
    run: () => unwrap(api.POST('/v1/sandboxes/{id}/pause', { ...at(sandbox), body: { kind: bestKind(sandbox) } })),
  })

export const resume = (sandbox: Sandbox) =>
  act({
    done: t.sandboxes.resumed(sandbox.id),
    command: shell`cloister sandbox resume ${sandbox.id}`,
    kinds,
    run: () => unwrap(api.POST('/v1/sandboxes/{id}/resume', { ...at(sandbox), body: {} })),
  })

export const recover = (sandbox: Sandbox) =>
  act({
    done: t.sandboxes.recovered(sandbox.id),
    command: shell`cloister sandbox recover ${sandbox.id}`,
    kinds,
    run: () => unwrap(api.POST('/v1/sandboxes/{id}/recover', { ...at(sandbox), body: {} })),
  })

const ids = (all: Sandbox[]) => all.map(item => item.id).join(' ')

export const pauseAll = (all: Sandbox[]) =>
  runBulk({
    of: all,
    doing: t.sandboxes.pausing,
    done: t.sandboxes.pausedAll,
    command: `cloister sandbox pause ${ids(all)}`,
    kinds,
    run: (item, signal) => unwrap(api.POST('/v1/sandboxes/{id}/pause', { ...at(item), body: { kind: bestKind(item) }, signal })),
  })

export const resumeAll = (all: Sandbox[]) =>
  runBulk({
    of: all,
    doing: t.sandboxes.resuming,
    done: t.sandboxes.resumedAll,
    command: `cloister sandbox resume ${ids(all)}`,
    kinds,
    run: (item, signal) => unwrap(api.POST('/v1/sandboxes/{id}/resume', { ...at(item), body: {}, signal })),
  })

export const killAll = (all: Sandbox[], after: () => void) =>
  confirmAction({
    title: t.sandboxes.killAllTitle(all.length),
    text: t.sandboxes.killText,
    verb: t.sandboxes.kill,
    run: async () =>
      void runBulk({
        of: all,
        doing: t.sandboxes.killing,
        done: t.sandboxes.killedAll,
        command: `cloister sandbox kill ${ids(all)}`,
        kinds,
        run: (item, signal) => unwrap(api.DELETE('/v1/sandboxes/{id}', { ...at(item), signal })),
      }),
    after,
  })

export const extend = (sandbox: Sandbox) =>
  act({
    done: t.sandboxes.extended(sandbox.id),
    command: shell`cloister sandbox timeout ${sandbox.id} 1h`,
    kinds,
    run: () =>
      unwrap(api.POST('/v1/sandboxes/{id}/timeout', { ...at(sandbox), body: { timeout_seconds: 3600, extend_only: true } })),
  })

export const kill = (sandbox: Sandbox, after?: () => void) =>
  confirmAction({
    title: t.sandboxes.killTitle(sandbox.id),
    text: t.sandboxes.killText,
    verb: t.sandboxes.kill,
    done: t.sandboxes.killed(sandbox.id),
    command: shell`cloister sandbox kill ${sandbox.id}`,
    kinds,
    run: () => unwrap(api.DELETE('/v1/sandboxes/{id}', at(sandbox))),
    after,
  })
