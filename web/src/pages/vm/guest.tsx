import { lazy } from 'react'
import type { Schema } from '../../api/client'
import { Ports, type ProxyAddress } from '../sandbox/ports'
import type { VM } from './actions'
import { WithAgent } from './state'

const Terminal = lazy(() => import('../sandbox/terminal'))
const Files = lazy(() => import('../sandbox/files'))
const Screen = lazy(() => import('./screen'))
const Serial = lazy(() => import('./serial'))
const Metrics = lazy(() => import('./metrics'))

type Props = { tab: string; proxy?: ProxyAddress }

/** The terminal, files or ports of a running sandbox or VM. The API addresses both like a sandbox. */
export function GuestTab({ id, tab, proxy }: Props & { id: string }) {
  const sandbox = { id, state: 'running' } as Schema<'Sandbox'>
  if (tab === 'files') return <Files id={id} sandbox={sandbox} />
  if (tab !== 'ports') return <Terminal id={id} sandbox={sandbox} />
  return (
    <div className="panels">
      <Ports sandbox={sandbox} proxy={proxy} />
    </div>
  )
}

/** A tab that shows the inside of a VM. */
export function VMTab({ vm, tab, proxy, password, hasCLI }: Props & { vm: VM; password?: string; hasCLI?: boolean }) {
  if (tab === 'screen') return <Screen vm={vm} password={password} />
  if (tab === 'serial') return <Serial vm={vm} />
  return (
    <WithAgent vm={vm} hasCLI={hasCLI}>
      {tab === 'metrics' ? <Metrics vm={vm} /> : <GuestTab id={vm.id} tab={tab} proxy={proxy} />}
    </WithAgent>
  )
}
