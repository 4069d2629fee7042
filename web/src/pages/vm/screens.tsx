import { Link } from '@tanstack/react-router'
import { useEffect, useState } from 'react'
import { apiUrl } from '../../api/client'
import { useNodeNames } from '../../api/names'
import { t } from '../../text'
import type { VM } from './actions'
import { VMState } from './state'
import '../../styles/screens.css'

/** The screenshot refresh interval, in milliseconds. */
const every = 10_000

/** A grid of VM screenshots. */
export function Screens({ of: all }: { of: VM[] }) {
  const node = useNodeNames()
  return (
    <ul className="screens">
      {all.map(item => (
        <li key={item.id}>
          <Link to={`/vms/${item.id}`} search={{ tab: 'screen' }}>
            <Picture vm={item} />
            <span className="under">
              <span className="cut">
                {item.name} <span className="soft">{node(item.node_id ?? '')}</span>
              </span>
              <VMState vm={item} />
            </span>
          </Link>
        </li>
      ))}
    </ul>
  )
}

export function Picture({ vm }: { vm: VM }) {
  const [round, setRound] = useState(0)
  const [missing, setMissing] = useState(false)
  const on = vm.state === 'running' || vm.state === 'paused'
  useEffect(() => {
    if (!on) return
    const timer = setInterval(() => {
      if (document.hidden) return
      setMissing(false)
      setRound(old => old + 1)
    }, every)
    return () => clearInterval(timer)
  }, [on])
  if (!on || missing) return <span className="picture soft">{on ? t.vms.noScreen : t.vms.off}</span>
  return (
    <span className="picture">
      <img
        src={apiUrl(`/v1/vms/${encodeURIComponent(vm.id)}/screenshot`, { round })}
        alt={t.vms.screenOf(vm.name)}
        onError={() => setMissing(true)}
      />
    </span>
  )
}
