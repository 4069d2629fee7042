import { Button } from '@mantine/core'
import { IconX } from '@tabler/icons-react'
import { useState } from 'react'
import { api, type Schema, unwrap } from '../../api/client'
import { act } from '../../parts/act'
import { Form, type Values } from '../../parts/form'
import { shell } from '../../parts/format'
import { Panel } from '../../parts/page'
import { t } from '../../text'
import { useChoices } from './forms'

type User = Schema<'User'>

const verbs = ['see', 'create', 'use', 'change', 'remove']
const resources = [
  'sandboxes',
  'templates',
  'snapshots',
  'volumes',
  'networks',
  'secrets',
  'vms',
  'images',
  'workshops',
  'events',
  'usage',
  'audit',
  'webhooks',
]

const choices = (of: string[], names: Record<string, string>) => of.map(item => [item, names[item] ?? item] as [string, string])

const at = (user: User, project: string, grant: string) => ({
  params: { path: { name: user.name, grant } },
  headers: { 'X-Cloister-Project': project },
})

const revoke = (user: User, project: string, grant: string) =>
  act({
    done: t.users.revoked(user.name, grantName(grant)),
    command: shell`cloister user revoke ${user.name} ${`${grant}@${project}`}`,
    kinds: ['users'],
    run: () => unwrap(api.DELETE('/v1/users/{name}/grants/{grant}', at(user, project, grant))),
  })

/** Lists the permissions that a user has in addition to roles. */
export function Grants({ user }: { user: User }) {
  const [open, setOpen] = useState(false)
  const all = Object.entries(user.grants ?? {}).flatMap(([project, grants]) => grants.map(grant => ({ project, grant })))
  return (
    <Panel
      title={t.users.grants}
      side={
        <Button size="compact-xs" variant="default" onClick={() => setOpen(true)}>
          {t.users.grant}
        </Button>
      }
    >
      {all.length === 0 && <p className="soft">{t.users.noGrants}</p>}
      <ul className="rights">
        {all.map(({ project, grant }) => (
          <li key={`${grant}@${project}`}>
            <span>{grantName(grant)}</span>
            <span className="soft cut">{project}</span>
            <button
              type="button"
              className="icon"
              aria-label={t.users.revoke(grantName(grant), project)}
              title={t.users.revoke(grantName(grant), project)}
              onClick={() => void revoke(user, project, grant)}
            >
              <IconX size={14} />
            </button>
          </li>
        ))}
      </ul>
      {open && <GrantForm user={user} close={() => setOpen(false)} />}
    </Panel>
  )
}

function grantName(grant: string): string {
  const [verb = '', resource = ''] = grant.split(':')
  return `${t.users.verbs[verb] ?? verb} ${t.users.resources[resource] ?? resource}`
}

function GrantForm({ user, close }: { user: User; close: () => void }) {
  const { where, own } = useChoices()
  const grant = (values: Values) => `${values.verb}:${values.resource}`
  return (
    <Form
      title={t.users.grantTitle(user.name)}
      text={t.users.grantText}
      verb={t.users.grant}
      fields={[
        {
          name: 'verb',
          label: t.users.verb,
          kind: 'choice',
          choices: choices(verbs, t.users.verbs),
          value: 'create',
          half: true,
        },
        { name: 'resource', label: t.users.resource, kind: 'choice', choices: choices(resources, t.users.resources), half: true },
        { name: 'project', label: t.users.inProject, kind: 'choice', choices: where.filter(([name]) => name), value: own },
      ]}
      command={values => shell`cloister user grant ${user.name} ${`${grant(values)}@${values.project}`}`}
      run={values => unwrap(api.PUT('/v1/users/{name}/grants/{grant}', at(user, values.project ?? '', grant(values))))}
      done={(_, values) => t.users.granted(user.name, grantName(grant(values)))}
      kinds={['users']}
      close={close}
    />
  )
}
