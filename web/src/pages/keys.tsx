import { Button } from '@mantine/core'
import { useQuery } from '@tanstack/react-query'
import { useNavigate } from '@tanstack/react-router'
import { keys } from '../api/queries'
import { Listing } from '../parts/listing'
import { Empty } from '../parts/message'
import { usePageSearch } from '../search'
import { t } from '../text'
import { keyColumns, NewKey, RevokeButton } from './key/parts'

export function Keys() {
  const search = usePageSearch()
  const navigate = useNavigate()
  const open = (what: string | undefined) => void navigate({ to: '.', search: (old: object) => ({ ...old, new: what }) } as never)
  return (
    <Listing
      title={t.keys.title}
      from={useQuery(keys)}
      columns={keyColumns}
      id={item => item.id}
      texts={item => [item.name, item.id, item.hint, item.role, item.user]}
      actions={<Button onClick={() => open('key')}>{t.keys.create}</Button>}
      rowActions={item => <RevokeButton of={item} />}
      empty={
        <Empty
          title={t.keys.none}
          hint={t.keys.noneHint}
          create={t.keys.create}
          command="cloister key create agents --role sandboxes"
        />
      }
    >
      {search.new && <NewKey close={() => open(undefined)} />}
    </Listing>
  )
}
