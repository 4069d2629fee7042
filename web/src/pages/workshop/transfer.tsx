import { useRef, useState } from 'react'
import { api, apiUrl, forProject, put, type Schema, unwrap } from '../../api/client'
import { InfoDialog } from '../../parts/dialog'
import { Form } from '../../parts/form'
import { flag, shell } from '../../parts/format'
import { Facts } from '../../parts/page'
import { fetchAndSave } from '../../parts/save'
import { t } from '../../text'

type Props = { workshop: Schema<'Workshop'>; close: () => void }
type Result = Schema<'HandOutResult'>

const workURL = ({ id, project }: Props['workshop'], path?: string, participant?: string) =>
  apiUrl(`/v1/workshops/${id}/work`, { project, path, participant })

export function HandOut({ workshop, close }: Props) {
  const file = useRef(new Blob())
  const [missed, setMissed] = useState<Result[]>([])
  if (missed.length > 0)
    return (
      <InfoDialog title={t.workshops.notDelivered} close={close}>
        <Facts of={missed.map(item => [`${item.participant} ${item.name ?? ''}`, item.error])} />
      </InfoDialog>
    )
  return (
    <Form
      title={t.workshops.handOutTitle}
      text={t.workshops.handOutText}
      verb={t.workshops.handOut}
      fields={[
        {
          name: 'file',
          label: t.images.file,
          kind: 'file',
          required: true,
          take: chosen => {
            file.current = chosen
            return { path: chosen.name }
          },
        },
        { name: 'path', label: t.workshops.path, hint: t.workshops.pathHint, required: true },
      ]}
      command={values =>
        shell`cloister workshop hand-out ${workshop.name} ${values.file || 'FILE'}` + flag('to', values.path, values.file)
      }
      run={async ({ path = '', file: name }, work) => {
        const url = workURL(workshop, path.endsWith('/') ? path + name : path)
        return (await put(url, file.current, work.signal, part => work.onProgress(t.workshops.delivering, part))) as Result[]
      }}
      done={all => t.workshops.delivered(all.filter(item => !item.error && !item.pending).length, all.length)}
      after={all => {
        const failed = all.filter(item => item.error)
        setMissed(failed)
        return failed.length > 0 && 'stay'
      }}
      close={close}
    />
  )
}

export function Withdraw({ workshop, close }: Props) {
  return (
    <Form
      title={t.workshops.withdraw}
      text={t.workshops.withdrawText}
      verb={t.workshops.withdraw}
      fields={[{ name: 'path', label: t.workshops.path, hint: t.workshops.pathHint, required: true }]}
      command={values => shell`cloister workshop withdraw ${workshop.name} ${values.path || 'PATH'}`}
      run={({ path = '' }) =>
        unwrap(
          api.DELETE('/v1/workshops/{id}/work', {
            params: { path: { id: workshop.id }, query: { path } },
            ...forProject(workshop),
          }),
        )
      }
      done={t.workshops.withdrawn}
      close={close}
    />
  )
}

export function Collect({ workshop, participant, close }: Props & { participant?: string }) {
  return (
    <Form
      title={t.workshops.collectTitle}
      text={t.workshops.collectText}
      verb={t.workshops.collect}
      fields={[{ name: 'path', label: t.workshops.path, hint: t.workshops.collectHint }]}
      command={values =>
        shell`cloister workshop collect ${workshop.name} ${values.path || '.'}` + flag('participant', participant)
      }
      run={(values, work) => {
        work.onProgress(t.workshop.downloading)
        const name = participant ? `${workshop.name}-${participant}` : workshop.name
        return fetchAndSave(workURL(workshop, values.path, participant), `${name}.zip`, work.signal)
      }}
      done={t.workshop.downloadStarted}
      close={close}
    />
  )
}
