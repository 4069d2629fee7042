import { Button } from '@mantine/core'
import { IconLink, IconLogout, IconTrash, IconUserCog } from '@tabler/icons-react'
import { useQuery } from '@tanstack/react-query'
import { useNavigate } from '@tanstack/react-router'
import { useState } from 'react'
import type { Schema } from '../api/client'
import { usePermissions } from '../api/me'
import { users } from '../api/queries'
import { RelativeTime } from '../parts/age'
import { Listing } from '../parts/listing'
import { Empty } from '../parts/message'
import type { Column } from '../parts/table'
import { RowActions } from '../parts/table'
import { usePageSearch } from '../search'
import { t } from '../text'
import { InviteLink } from './user'
import { invite, remove, signOut } from './user/actions'
import { InviteForm, RoleForm } from './user/forms'
import { InviteAll, type Links, UserLinks } from './user/list'

type User = Schema<'User'>

const projectsOf = (user: User) =>
  Object.entries(user.projects)
    .map(([project, role]) => `${project}: ${role}`)
    .join(', ')

const columns: Column<User>[] = [
  { name: t.users.name, width: '20%', cell: user => user.name, order: user => user.name },
  { name: t.users.cluster, width: '12%', phone: 'side', cell: user => user.role ?? '–', order: user => user.role ?? '' },
  { name: t.users.projects, cell: user => projectsOf(user) || '–' },
  { name: t.users.mail, width: '20%', phone: 'hide', cell: user => user.mail ?? '' },
  {
    name: t.users.signInMethod,
    width: '130px',
    phone: 'hide',
    cell: user =>
      user.password ? (
        t.users.hasPassword
      ) : user.provider ? (
        t.users.byProvider
      ) : (
        <span className="soft">{t.users.noPassword}</span>
      ),
  },
  {
    name: t.users.createdAt,
    width: '120px',
    number: true,
    phone: 'hide',
    cell: user => <RelativeTime at={user.created_at} />,
    order: user => user.created_at,
  },
]

export function Users() {
  const can = usePermissions()
  const search = usePageSearch()
  const navigate = useNavigate()
  const [link, setLink] = useState<Schema<'InvitedUser'>>()
  const [links, setLinks] = useState<Links>()
  const [changing, setChanging] = useState<User>()
  const open = (what: string | undefined) => void navigate({ to: '.', search: (old: object) => ({ ...old, new: what }) } as never)
  return (
    <Listing
      title={t.users.title}
      from={useQuery(users)}
      columns={columns}
      id={item => item.name}
      texts={item => [item.name, item.mail, item.role, projectsOf(item)]}
      actions={
        can.adminCluster && (
          <>
            <Button variant="default" onClick={() => open('list')}>
              {t.users.createAll}
            </Button>
            <Button onClick={() => open('user')}>{t.users.create}</Button>
          </>
        )
      }
      to={item => ({ to: `/users/${item.name}` })}
      rowActions={item => (
        <RowActions
          to={item.name}
          of={[
            { name: t.users.change, icon: IconUserCog, run: () => setChanging(item) },
            can.adminCluster && { name: t.users.invite, icon: IconLink, run: () => void invite(item).then(setLink) },
            can.adminCluster && { name: t.users.endSessions, icon: IconLogout, run: () => void signOut(item) },
            can.adminCluster && { name: t.users.remove, icon: IconTrash, run: () => remove(item) },
          ]}
        />
      )}
      empty={
        <Empty
          title={t.users.none}
          hint={t.users.noneHint}
          command="cloister user create ada --role member --project course"
          create={can.adminCluster && t.users.create}
        />
      }
    >
      {search.new === 'list' && <InviteAll close={() => open(undefined)} created={setLinks} />}
      {search.new && search.new !== 'list' && <InviteForm close={() => open(undefined)} created={setLink} />}
      {links && <UserLinks of={links} close={() => setLinks(undefined)} />}
      {changing && <RoleForm user={changing} close={() => setChanging(undefined)} />}
      {link && <InviteLink of={link} close={() => setLink(undefined)} />}
    </Listing>
  )
}
