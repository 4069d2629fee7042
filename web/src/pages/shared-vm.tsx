import { useQuery } from '@tanstack/react-query'
import { useCallback, useEffect, useState } from 'react'
import { ApiError, fetchRaw, isTransient, type Schema } from '../api/client'
import { Load } from '../parts/load'
import { Empty } from '../parts/message'
import { Page } from '../parts/page'
import { Tabs } from '../parts/tabs'
import { usePageSearch } from '../search'
import { t } from '../text'
import Screen from './vm/screen'
import Serial from './vm/serial'
import { VMState } from './vm/state'
import '../styles/workshop.css'

const remembered = 'cloister-vm-credential'

/** Moves the credential from the URL to the tab's storage, so that it does not stay in the history. */
function takeSecret(): string {
  if (/^#\w+$/.test(location.hash)) {
    sessionStorage.setItem(remembered, location.hash.slice(1))
    history.replaceState(history.state, '', location.pathname)
  }
  return sessionStorage.getItem(remembered) ?? ''
}

/** Calls a route of the credential's VM, whose ID is the first part of the secret. */
async function request<T>(secret: string, path: string, body?: unknown): Promise<T> {
  const response = await fetchRaw(`/v1/vms/${secret.split('_')[0]}${path}`, {
    method: body ? 'POST' : 'GET',
    body: body ? JSON.stringify(body) : undefined,
    headers: { 'X-Api-Key': secret, 'Content-Type': 'application/json' },
  })
  return response.json()
}

/** The page behind a VM credential's link: the console and the serial console of one VM. */
export function SharedVM() {
  const [secret, setSecret] = useState(takeSecret)
  useEffect(() => {
    const again = () => setSecret(takeSecret())
    addEventListener('hashchange', again)
    return () => removeEventListener('hashchange', again)
  }, [])
  const tab = usePageSearch().tab === 'serial' ? 'serial' : 'screen'
  const found = useQuery({
    queryKey: ['shared-vm', secret],
    queryFn: () => request<Schema<'VM'>>(secret, ''),
    enabled: !!secret,
    refetchInterval: ({ state }) => (!state.error || isTransient(state.error)) && 5000,
  })
  const address = useCallback(
    async () => (await request<Schema<'VMTicket'>>(secret, '/tickets', { for: tab === 'serial' ? 'console' : 'screen' })).path,
    [secret, tab],
  )
  if (!secret || (found.error instanceof ApiError && found.error.status === 401))
    return <Empty title={t.workshop.invalidLink} hint={t.vms.invalidLinkHint} />
  const Part = tab === 'serial' ? Serial : Screen
  return (
    <main className="workshop">
      <Load from={found}>
        {vm => (
          <Page title={vm.name} beside={<VMState vm={vm} />}>
            <div className="machine">
              <Tabs
                name={vm.name}
                chosen={tab}
                of={(['screen', 'serial'] as const).map(value => ({ value, name: t.vms.tabs[value] }))}
              />
              <Part vm={vm} address={address} />
            </div>
          </Page>
        )}
      </Load>
    </main>
  )
}
