import type { Schema } from '../../api/client'
import { State } from '../../parts/state'
import { t } from '../../text'

type Sandbox = Schema<'Sandbox'>

/** Describes why a sandbox does not execute, if it does not. */
export function causeOf(sandbox: Sandbox): string | undefined {
  if (!sandbox.cause) return undefined
  const names: Record<string, string> = t.sandboxes.causes
  const name = names[sandbox.cause] ?? sandbox.cause
  if (sandbox.damaged) return `${name}, ${t.sandboxes.damaged}`
  return sandbox.interrupted || sandbox.frozen ? `${name}, ${t.sandboxes.continues}` : name
}

/** Shows a sandbox's state. A frozen one is running, but must not look so. */
export function SandboxState({ of }: { of: Sandbox }) {
  return <span title={causeOf(of)}>{of.frozen ? <State is="paused">{t.sandboxes.frozen}</State> : <State is={of.state} />}</span>
}
