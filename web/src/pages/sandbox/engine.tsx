import type { Schema } from '../../api/client'
import { t } from '../../text'

type Sandbox = Schema<'Sandbox'>

/** Returns the most complete kind of checkpoint that a sandbox's engine saves. */
export const bestKind = (sandbox: Sandbox) => (sandbox.engine === 'container' ? 'files' : 'memory')

/** Returns the CLI flag for that kind, with a leading space. */
export const kindFlag = (sandbox: Sandbox) => (bestKind(sandbox) === 'files' ? ' --files' : '')

/** Describes the boundary between a sandbox and its host. */
export const isolationOf = (sandbox: Sandbox) => sandbox.isolation && t.sandboxes.isolations[sandbox.isolation]

/** Shows a sandbox's engine, and marks an emulated VM. */
export function Engine({ of: sandbox }: { of: Sandbox }) {
  const name = sandbox.engine ?? 'gvisor'
  return (
    <span title={isolationOf(sandbox)}>
      {sandbox.isolation === 'emulated-vm' ? <strong>{t.sandboxes.emulated(name)}</strong> : name}
    </span>
  )
}
