import { Button } from '@mantine/core'
import { useQuery } from '@tanstack/react-query'
import { useState } from 'react'
import { api, forProject, type Schema, unwrap } from '../../api/client'
import { RelativeTime } from '../../parts/age'
import { confirmAction } from '../../parts/confirm'
import { Command } from '../../parts/copy'
import { InfoDialog } from '../../parts/dialog'
import { Form } from '../../parts/form'
import { shell } from '../../parts/format'
import { Load } from '../../parts/load'
import { Empty } from '../../parts/message'
import { Table } from '../../parts/table'
import { t } from '../../text'
import type { VM } from './actions'

const kinds = ['credentials']

/** Lists the credentials that grant access to this VM only. */
export default function Access({ vm: item }: { vm: VM }) {
  const [creating, setCreating] = useState(false)
  const [created, setCreated] = useState<Schema<'CreatedVMCredential'>>()
  const at = { params: { path: { id: item.id } }, ...forProject(item) }
  const found = useQuery({
    queryKey: [...kinds, item.id],
    queryFn: ({ signal }) => unwrap(api.GET('/v1/vms/{id}/credentials', { ...at, signal })),
    staleTime: 0,
  })
  const revoke = (who: string) =>
    confirmAction({
      title: t.vms.revokeTitle(who),
      text: t.vms.revokeText,
      verb: t.vms.revoke,
      done: t.vms.revoked(who),
      command: shell`cloister vm credential revoke ${item.name} ${who}`,
      kinds,
      run: () =>
        unwrap(
          api.DELETE('/v1/vms/{id}/credentials/{name}', { params: { path: { id: item.id, name: who } }, ...forProject(item) }),
        ),
    })
  return (
    <>
      <div className="below where">
        <Button variant="default" onClick={() => setCreating(true)}>
          {t.vms.share}
        </Button>
        <span className="soft">{t.vms.credentialHint}</span>
      </div>
      <Load from={found}>
        {all => (
          <Table
            name={t.vms.tabs.access}
            rows={all}
            id={each => each.name}
            columns={[
              { name: t.vms.credentialName, cell: each => each.name },
              { name: t.vms.createdAt, width: '140px', number: true, cell: each => <RelativeTime at={each.created_at} /> },
              {
                name: t.vms.expires,
                width: '140px',
                number: true,
                phone: 'side',
                cell: each => <RelativeTime at={each.expires_at} />,
              },
              {
                name: '',
                width: '110px',
                number: true,
                cell: each => (
                  <Button size="compact-xs" variant="subtle" color="red" onClick={() => revoke(each.name)}>
                    {t.vms.revoke}
                  </Button>
                ),
              },
            ]}
            empty={<Empty title={t.vms.notShared} hint={t.vms.notSharedHint} />}
          />
        )}
      </Load>
      {creating && (
        <Form
          title={t.vms.share}
          text={t.vms.credentialHint}
          verb={t.vms.share}
          fields={[
            { name: 'who', label: t.vms.credentialName, hint: t.vms.credentialNameHint, required: true },
            { name: 'life', label: t.vms.ttl, kind: 'choice', choices: Object.entries(t.vms.ttls), value: 'd1' },
          ]}
          command={values => shell`cloister vm credential create ${item.name} ${values.who || 'NAME'} --ttl ${span(values.life)}`}
          run={values =>
            unwrap(
              api.POST('/v1/vms/{id}/credentials', {
                ...at,
                body: { name: values.who?.trim() ?? '', ttl_seconds: seconds(values.life) },
              }),
            )
          }
          done={item => t.vms.shared(item.name)}
          kinds={kinds}
          after={setCreated}
          close={() => setCreating(false)}
        />
      )}
      {created && <Secret of={created} close={() => setCreated(undefined)} />}
    </>
  )
}

// The keys have a prefix, as in d7, because JavaScript reorders integer keys.
const days = (life: string | undefined) => Number((life ?? 'd1').slice(1))
const seconds = (life: string | undefined) => days(life) * 86400
const span = (life: string | undefined) => `${days(life)}d`

/** Shows a new credential once, with the SSH command that uses it. */
function Secret({ of: credential, close }: { of: Schema<'CreatedVMCredential'>; close: () => void }) {
  const [host = '', port = ''] = (credential.ssh_address ?? '').split(/:(?=\d+$)/)
  return (
    <InfoDialog title={t.vms.shared(credential.name)} close={close}>
      <p>{t.vms.secretText}</p>
      <Command text={credential.secret} />
      <p className="soft">{t.vms.secretLink}</p>
      <Command text={credential.link ?? ''} />
      {host && (
        <>
          <p className="soft">{t.vms.secretSSH}</p>
          <Command text={shell`ssh -p ${port} ${`${credential.secret}@${host}`}`} />
        </>
      )}
    </InfoDialog>
  )
}
