import { useQuery } from '@tanstack/react-query'
import { useNavigate } from '@tanstack/react-router'
import { api, forProject, type Schema, unwrap } from '../../api/client'
import { images } from '../../api/queries'
import { type Field, Form, type Values } from '../../parts/form'
import { shell } from '../../parts/format'
import { t } from '../../text'
import { at, kinds, type VM } from './actions'

type Props = { vm: VM; close: () => void }

export function SaveImageForm({ vm, close }: Props) {
  const navigate = useNavigate()
  return (
    <Form
      title={t.vms.saveImage}
      text={t.vms.saveImageText}
      verb={t.vms.saveImage}
      fields={[{ name: 'name', label: t.vms.name, value: vm.name, required: true }]}
      command={values => shell`cloister image add ${values.name || 'NAME'} --from-vm ${vm.name}`}
      run={values => unwrap(api.POST('/v1/images', { body: { name: values.name?.trim() ?? '', vm: vm.id }, ...forProject(vm) }))}
      done={image => t.images.added(image.name)}
      kinds={['images']}
      after={() => void navigate({ to: '/images' })}
      close={close}
    />
  )
}

/** Returns the fields for the CD drives. */
export function discFields(all: Schema<'DiskImage'>[], current: string[] = []): Field[] {
  const names = new Set([...current, ...all.filter(item => item.kind).map(item => item.name)])
  const choices: [string, string][] = [['', t.parts.none], ...[...names].map((name): [string, string] => [name, name])]
  return t.vms.drives.map((label, index) => ({
    name: `iso${index}`,
    label,
    kind: 'choice',
    half: true,
    choices,
    value: current[index],
  }))
}

export const discsOf = (values: Values) => [values.iso0 ?? '', values.iso1 ?? ''].filter(Boolean)

export function DiscsForm({ vm, close }: Props) {
  return (
    <Form
      title={t.vms.changeDiscs}
      verb={t.parts.save}
      fields={discFields(useQuery(images).data ?? [], vm.isos)}
      command={values => ['cloister vm iso', vm.name, ...discsOf(values)].join(' ')}
      run={values => unwrap(api.PATCH('/v1/vms/{id}', { ...at(vm), body: { isos: discsOf(values) } }))}
      done={t.vms.updated(vm.name)}
      kinds={kinds}
      close={close}
    />
  )
}
