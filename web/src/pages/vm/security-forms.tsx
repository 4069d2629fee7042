import { useState } from 'react'
import { api, type Schema, unwrap } from '../../api/client'
import { Command } from '../../parts/copy'
import { InfoDialog } from '../../parts/dialog'
import { type Field, Form, type Values } from '../../parts/form'
import { flag, shell } from '../../parts/format'
import { lines } from '../../parts/input'
import { t } from '../../text'
import { at, kinds, type VM } from './actions'

type Props = { vm: VM; close: () => void }

export function PasswordForm({ vm, close }: Props) {
  const [generated, setGenerated] = useState('')
  if (generated)
    return (
      <InfoDialog title={t.vms.resetPassword} close={close}>
        <p>{t.vms.passwordText}</p>
        <Command text={generated} />
      </InfoDialog>
    )
  return (
    <Form
      title={t.vms.resetPassword}
      verb={t.vms.resetPassword}
      fields={[
        {
          name: 'password',
          label: t.vms.newPassword,
          hint: t.vms.newPasswordHint,
          kind: 'password',
          autoComplete: 'new-password',
        },
      ]}
      command={() => shell`cloister vm password ${vm.name}`}
      run={async ({ password }) => {
        const login = await unwrap(api.POST('/v1/vms/{id}/password', { ...at(vm), body: { password } }))
        return password ? '' : login.password
      }}
      done={t.vms.updated(vm.name)}
      after={password => {
        setGenerated(password)
        return password && 'stay'
      }}
      close={close}
    />
  )
}

export const egressFields = (current?: Schema<'EgressLists'>): Field[] => [
  { name: 'allow', label: t.vms.allowOut, hint: t.vms.allowOutHint, kind: 'lines', value: current?.allow?.join('\n') },
  { name: 'deny', label: t.vms.denyOut, hint: t.vms.denyOutHint, kind: 'lines', value: current?.deny?.join('\n') },
]

export const egressOf = (values: Values) => ({ allow: lines(values.allow), deny: lines(values.deny) })

export const egressFlags = (values: Values) =>
  Object.entries(egressOf(values))
    .flatMap(([name, rules]) => rules.map(rule => flag(`${name}-out`, rule)))
    .join('')

export function EgressForm({ vm, close }: Props) {
  return (
    <Form
      title={t.vms.editEgress}
      verb={t.parts.save}
      fields={egressFields(vm.egress)}
      command={values => shell`cloister vm set-egress ${vm.name}` + egressFlags(values)}
      run={values => unwrap(api.PUT('/v1/vms/{id}/egress', { ...at(vm), body: egressOf(values) }))}
      done={t.vms.updated(vm.name)}
      kinds={kinds}
      close={close}
    />
  )
}
