import { Button } from '@mantine/core'
import { IconRefresh, IconTrash } from '@tabler/icons-react'
import { useQuery } from '@tanstack/react-query'
import { useState } from 'react'
import { api, forProject, type Schema, unwrap } from '../api/client'
import { usePermissions } from '../api/me'
import { RelativeTime } from '../parts/age'
import { confirmAction } from '../parts/confirm'
import { Copied } from '../parts/copy'
import { Form } from '../parts/form'
import { shell } from '../parts/format'
import { Load } from '../parts/load'
import { Empty } from '../parts/message'
import { Page } from '../parts/page'
import { RowActions, Table } from '../parts/table'
import { t } from '../text'

type Secret = Schema<'Secret'>

const hostsKey = 'cloister.dev/hosts'

/** A registry password has no hosts and no placeholder, because sandboxes cannot use it. */
const registryOf = (secret?: Secret) => secret?.metadata?.['cloister.dev/registry']

const placeholder = (secret: Secret) => `\${e2b.secrets.${secret.name}}`

const about = (secret: Secret) => ({ params: { path: { id: secret.id } }, ...forProject(secret) })

const remove = (secret: Secret) =>
  confirmAction({
    title: t.secrets.removeTitle(secret.name),
    text: t.secrets.removeText,
    verb: t.secrets.remove,
    done: t.secrets.removed(secret.name),
    command: shell`cloister secret rm ${secret.name}`,
    kinds: ['secrets'],
    run: () => unwrap(api.DELETE('/v1/secrets/{id}', about(secret))),
  })

export function Secrets() {
  const can = usePermissions()
  const found = useQuery({ queryKey: ['secrets'], queryFn: ({ signal }) => unwrap(api.GET('/v1/secrets', { signal })) })
  const [form, setForm] = useState<{ secret?: Secret }>()
  return (
    <Page title={t.secrets.title} actions={can.use && <Button onClick={() => setForm({})}>{t.secrets.create}</Button>}>
      <Load from={found}>
        {all => (
          <Table
            name={t.secrets.title}
            rows={all}
            id={item => item.id}
            columns={[
              { name: t.secrets.name, cell: item => item.name, order: item => item.name },
              { name: t.secrets.hosts, cell: item => registryOf(item) ?? item.metadata?.[hostsKey] ?? t.secrets.anyHost },
              {
                name: t.secrets.placeholder,
                phone: 'hide',
                cell: item =>
                  registryOf(item) ? (
                    t.secrets.registryPassword
                  ) : (
                    <Copied text={placeholder(item)} what={t.secrets.placeholder}>
                      <code className="soft cut">{placeholder(item)}</code>
                    </Copied>
                  ),
              },
              { name: t.secrets.version, width: '90px', number: true, phone: 'hide', cell: item => item.version },
              {
                name: t.secrets.updated,
                width: '120px',
                number: true,
                phone: 'side',
                cell: item => <RelativeTime at={item.updated_at} />,
              },
            ]}
            actions={item =>
              can.use && (
                <RowActions
                  to={item.name}
                  of={[
                    { name: t.secrets.rotate, icon: IconRefresh, run: () => setForm({ secret: item }) },
                    { name: t.secrets.remove, icon: IconTrash, run: () => remove(item) },
                  ]}
                />
              )
            }
            empty={
              <Empty title={t.secrets.none} hint={t.secrets.text} command={t.secrets.command}>
                {can.use && <Button onClick={() => setForm({})}>{t.parts.addFirst}</Button>}
              </Empty>
            }
          />
        )}
      </Load>
      {form && <SecretForm secret={form.secret} close={() => setForm(undefined)} />}
    </Page>
  )
}

/** Creates a secret, or rotates the given one. */
function SecretForm({ secret, close }: { secret?: Secret; close: () => void }) {
  return (
    <Form
      title={secret ? t.secrets.rotateTitle(secret.name) : t.secrets.create}
      text={t.secrets.text}
      verb={secret ? t.secrets.rotate : t.secrets.create}
      fields={[
        { name: 'name', label: t.secrets.name, required: true, value: secret?.name, when: () => !secret },
        { name: 'value', label: t.secrets.value, required: true, kind: 'password', autoComplete: 'new-password' },
        {
          name: 'hosts',
          label: t.secrets.hosts,
          hint: t.secrets.hostsHint,
          value: secret?.metadata?.[hostsKey],
          when: () => !registryOf(secret),
        },
      ]}
      command={({ name, hosts }) =>
        shell`cloister secret ${secret ? 'rotate' : 'create'} ${name || 'NAME'}` +
        (registryOf(secret) ? '' : shell` --host ${hosts || '*'}`)
      }
      run={({ name = '', value = '', hosts = '' }) => {
        const anyHost = secret?.metadata?.[hostsKey] ? '*' : '' // a rotation without the key retains the hosts
        const metadata: Record<string, string> = { ...secret?.metadata, [hostsKey]: hosts.trim() || anyHost }
        if (!metadata[hostsKey]) delete metadata[hostsKey]
        return secret
          ? unwrap(api.PUT('/v1/secrets/{id}', { ...about(secret), body: { value, metadata } }))
          : unwrap(api.POST('/v1/secrets', { body: { name: name.trim(), value, metadata } }))
      }}
      done={item => (secret ? t.secrets.rotated : t.secrets.created)(item.name)}
      kinds={['secrets']}
      close={close}
    />
  )
}
