import { api, forProject, type Schema, unwrap } from '../../api/client'
import { Form } from '../../parts/form'
import { shell } from '../../parts/format'
import { numberArgument, parseGPUs, parseNumber, parseSize, sizeArgument } from '../../parts/input'
import { t } from '../../text'

export default function Resize({ sandbox, close }: { sandbox: Schema<'Sandbox'>; close: () => void }) {
  return (
    <Form
      title={t.sandboxes.resizeTitle(sandbox.id)}
      text={t.sandboxes.resizeText}
      verb={t.sandboxes.resize}
      fields={[
        { name: 'cpu', label: t.sandboxes.cpu },
        { name: 'memory', label: t.sandboxes.memory },
        { name: 'disk', label: t.sandboxes.disk },
        { name: 'gpus', label: t.sandboxes.gpus },
      ]}
      command={({ cpu, memory, disk, gpus }) =>
        [
          shell`cloister sandbox restart ${sandbox.id}`,
          cpu && shell`--cpus ${numberArgument(cpu)}`,
          memory && shell`--memory ${sizeArgument(memory)}`,
          disk && shell`--disk ${sizeArgument(disk)}`,
          gpus && shell`--gpus ${numberArgument(gpus)}`,
        ]
          .filter(Boolean)
          .join(' ')
      }
      run={({ cpu = '', memory = '', disk = '', gpus = '' }) => {
        const body = {
          milli_cpu: Math.round((parseNumber(cpu) ?? 0) * 1000),
          memory_bytes: parseSize(memory) ?? 0,
          disk_bytes: parseSize(disk) ?? 0,
          gpus: parseGPUs(gpus),
        }
        return unwrap(
          api.PUT('/v1/sandboxes/{id}/resources', { params: { path: { id: sandbox.id } }, ...forProject(sandbox), body }),
        )
      }}
      done={item => t.sandboxes.resized(item.id)}
      kinds={['sandboxes', 'status']}
      close={close}
    />
  )
}
