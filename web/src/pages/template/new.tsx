import { useQuery } from '@tanstack/react-query'
import { useNavigate } from '@tanstack/react-router'
import { useRef } from 'react'
import type { Schema } from '../../api/client'
import { templates } from '../../api/queries'
import { type Field, Form, type Values } from '../../parts/form'
import { t } from '../../text'
import { build, command, hasBuildArgs, hasSecrets, hasStartCommand } from './build'
import { type Context, contextOf, dockerfileOf, textOf } from './context'
import { nameOf } from './parts'

/** The inputs of this tab's last build, by template ID. A rebuild starts from them. */
const drafts = new Map<string, { values: Values; context: Context }>()

const ofFile = (values: Values) => values.from !== 'image'

/** Builds a new template or rebuilds an existing one, then opens the build log. */
export default function NewTemplate({ again, close }: { again?: Schema<'Template'>; close: () => void }) {
  const navigate = useNavigate()
  const draft = again && drafts.get(again.id)
  const given: Values = draft?.values ?? (again ? { name: nameOf(again), dockerfile: '' } : {})
  const context = useRef(draft?.context ?? contextOf([]))
  const bases = useQuery(templates).data?.filter(item => item.kind === 'template' && item.tags.default) ?? []
  const text = t.templates
  const fields: Field[] = [
    { name: 'name', label: text.name, required: true, half: true },
    { name: 'from', label: text.source, kind: 'choice', choices: Object.entries(text.sources), half: true },
    { name: 'image', label: text.image, hint: text.imageHint, required: true, when: values => !ofFile(values) },
    {
      name: 'directory',
      label: text.directory,
      hint: text.directoryHint,
      kind: 'directory',
      when: ofFile,
      takeAll: async files => {
        const chosen = contextOf(files)
        const found = dockerfileOf(chosen)
        const read = found && { dockerfile: await textOf(found) }
        context.current = chosen
        return { directory: chosen.name, ...read }
      },
    },
    {
      name: 'dockerfile',
      label: text.dockerfile,
      kind: 'code',
      value: 'FROM debian:trixie\n',
      required: true,
      file: { name: text.fromFile, read: textOf },
      when: ofFile,
    },
    {
      name: 'base',
      label: text.base,
      kind: 'choice',
      choices: [['', text.noBase], ...bases.map((item): [string, string] => [nameOf(item), nameOf(item)])],
      when: ofFile,
    },
    { name: 'args', label: text.args, hint: text.argsHint, kind: 'lines', when: hasBuildArgs },
    { name: 'secrets', label: text.secrets, hint: text.secretsHint, kind: 'lines', when: hasSecrets },
    { name: 'ready', label: text.ready, hint: text.readyHint, when: hasStartCommand },
    { name: 'cpu', label: text.cpu, hint: text.defaultHint, half: true },
    { name: 'memory', label: text.memory, hint: text.defaultHint, half: true },
  ]
  return (
    <Form
      title={again ? text.rebuild : text.create}
      verb={text.buildVerb}
      fields={fields.map(item => ({ ...item, value: given[item.name] ?? item.value }))}
      command={command}
      run={async (values, work) => {
        const created = await build(values, context.current, work)
        drafts.set(created.template_id, { values, context: context.current })
        return created
      }}
      done={(_, values) => text.building(values.name ?? '')}
      kinds={['templates']}
      after={created => {
        void navigate({ to: `/templates/${created.template_id}`, search: { build: created.build_id } } as never)
        return 'stay'
      }}
      close={close}
    />
  )
}
