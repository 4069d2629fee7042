import { Button } from '@mantine/core'
import { apiUrl, type Schema } from '../../api/client'
import { Empty } from '../../parts/message'
import { Terminal } from '../../parts/terminal'
import { t } from '../../text'
import { resume } from './actions'

export default function SandboxTerminal({ id, sandbox }: { id: string; sandbox: Schema<'Sandbox'> }) {
  if (sandbox.state === 'paused')
    return (
      <Empty
        title={t.sandboxes.pausedTitle}
        hint={sandbox.paused_kind === 'files' ? t.sandboxes.pausedFilesHint : t.sandboxes.pausedHint}
      >
        <Button onClick={() => void resume(sandbox)}>{t.sandboxes.resume}</Button>
      </Empty>
    )
  return (
    <Terminal
      key={id}
      storageKey={id}
      name={t.sandboxes.tabs.terminal}
      address={(size, process, fresh, offset) =>
        apiUrl(`/v1/sandboxes/${encodeURIComponent(id)}/terminal`, {
          ...size,
          process,
          offset,
          replay: fresh ? 'yes' : undefined,
        })
      }
    />
  )
}
