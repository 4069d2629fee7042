import { useQuery } from '@tanstack/react-query'
import { useRef } from 'react'
import { api, unwrap } from '../../api/client'
import { upload } from '../../api/upload'
import { Form, type Values } from '../../parts/form'
import { percent, shell } from '../../parts/format'
import { runBulk } from '../../parts/many'
import { t } from '../../text'
import { imageName } from './name'

const kinds = ['images']

const nameOf = (values: Values) => (values.from === 'catalog' ? values.catalog : values.name?.trim()) ?? ''

function command(values: Values): string {
  const name = nameOf(values) || 'NAME'
  if (values.from === 'catalog') return shell`cloister image add ${name}`
  if (values.from === 'debian') return shell`cloister image build ${name} --suite ${values.suite || 'bookworm'}`
  return shell`cloister image add ${name} ${(values.from === 'file' ? values.file : values.url) || 'FILE'}`
}

/** Uploads a file in the background and creates an image from it. */
function send(file: File, name: string, commandLine: string) {
  void runBulk({
    of: [file],
    doing: t.images.reading(file.name, percent(0)),
    done: () => t.images.uploaded(name),
    command: commandLine,
    kinds,
    run: async (_, signal, onProgress) => {
      const hash = await upload(file, signal, (what, part) =>
        onProgress(
          part,
          what === 'read' ? t.images.reading(file.name, percent(part)) : t.images.uploading(file.name, percent(part)),
        ),
      )
      await unwrap(api.POST('/v1/images', { body: { name, file: hash }, signal }))
    },
  })
}

export function AddImage({ close }: { close: () => void }) {
  const file = useRef<File>(null)
  const catalog = useQuery({ queryKey: ['catalog'], queryFn: ({ signal }) => unwrap(api.GET('/v1/image-catalog', { signal })) })
  return (
    <Form
      title={t.images.add}
      verb={t.images.add}
      fields={[
        { name: 'from', label: t.images.source, kind: 'choice', choices: Object.entries(t.images.sources) },
        {
          name: 'catalog',
          label: t.images.system,
          hint: t.images.systemHint,
          kind: 'choice',
          value: 'debian-12',
          choices: catalog.data?.map(item => [item.name, item.title]),
          when: values => values.from === 'catalog',
        },
        {
          name: 'url',
          label: t.images.url,
          hint: t.images.urlHint,
          value: t.images.debian,
          required: true,
          when: values => values.from === 'url',
        },
        {
          name: 'file',
          label: t.images.file,
          hint: t.images.fileHint,
          kind: 'file',
          required: true,
          when: values => values.from === 'file',
          take: chosen => {
            file.current = chosen
            return { name: imageName(chosen.name) }
          },
        },
        {
          name: 'suite',
          label: t.images.suite,
          hint: t.images.suiteHint,
          value: 'bookworm',
          required: true,
          when: values => values.from === 'debian',
        },
        { name: 'name', label: t.images.name, value: 'debian', required: true, when: values => values.from !== 'catalog' },
      ]}
      command={command}
      run={async values => {
        const name = nameOf(values)
        if (values.from === 'catalog') return unwrap(api.POST('/v1/images', { body: { name, catalog: name } }))
        if (values.from !== 'file') {
          const of = values.from === 'debian' ? { debian: values.suite?.trim() } : { url: values.url?.trim() }
          return unwrap(api.POST('/v1/images', { body: { name, ...of } }))
        }
        const all = await unwrap(api.GET('/v1/images'))
        if (all.some(item => item.name === name && item.state !== 'failed')) throw new Error(t.images.exists(name))
        if (file.current) send(file.current, name, command(values))
        return undefined
      }}
      done={item => (item ? t.images.added(item.name) : '')}
      kinds={kinds}
      close={close}
    />
  )
}
