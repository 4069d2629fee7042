import { Button } from '@mantine/core'
import RFB from '@novnc/novnc'
import { useEffect, useRef, useState } from 'react'
import { apiUrl } from '../../api/client'
import { Form } from '../../parts/form'
import { releaseKeyboard } from '../../parts/keymenu'
import { Empty } from '../../parts/message'
import { State } from '../../parts/state'
import { webSocketUrl } from '../../parts/terminal-socket'
import { t } from '../../text'
import '../../styles/terminal.css'
import '../../styles/screens.css'

/** Shows the sandbox's VNC server, which the desktop SDK starts. */
export default function Screen({ id }: { id: string }) {
  const container = useRef<HTMLElement>(null)
  const [phase, setPhase] = useState<'opening' | 'open' | 'lost'>('opening')
  const [locked, setLocked] = useState<RFB>()
  const lost = phase === 'lost'

  useEffect(() => {
    if (lost || !container.current) return
    const rfb = new RFB(container.current, webSocketUrl(apiUrl(`/v1/sandboxes/${encodeURIComponent(id)}/screen`)), {
      shared: true,
    })
    let connected = true
    rfb.scaleViewport = true
    rfb.background = '#000'
    rfb.addEventListener('connect', () => setPhase('open'))
    rfb.addEventListener('credentialsrequired', () => setLocked(rfb))
    rfb.addEventListener('disconnect', () => {
      if (connected) setPhase('lost')
      connected = false
      setLocked(undefined)
    })
    return () => {
      if (!connected) return
      connected = false
      rfb.disconnect()
    }
  }, [id, lost])

  const text = t.sandboxes.screen
  if (lost) {
    return (
      <Empty title={text.none} hint={text.noneHint}>
        <Button onClick={() => setPhase('opening')}>{text.connect}</Button>
      </Empty>
    )
  }
  return (
    <div className="screen" onKeyDownCapture={releaseKeyboard}>
      <div className="tools">
        <State is={phase === 'open' ? 'running' : 'changing'}>{t.vms[phase]}</State>
        <span className="soft small">{t.vms.releaseHint}</span>
      </div>
      <section className="place" ref={container} aria-label={t.vms.screenOf(id)} />
      {locked && (
        <Form
          title={text.locked}
          verb={text.connect}
          fields={[{ name: 'password', label: text.password, kind: 'password', required: true }]}
          run={async values => locked.sendCredentials({ password: values.password ?? '' })}
          done={text.sent}
          close={() => setLocked(undefined)}
        />
      )}
    </div>
  )
}
