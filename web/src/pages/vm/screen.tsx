import { Button, NativeSelect } from '@mantine/core'
import RFB from '@novnc/novnc'
import { IconMaximize } from '@tabler/icons-react'
import { useEffect, useRef, useState } from 'react'
import { apiUrl } from '../../api/client'
import { copyText } from '../../parts/copy'
import { Form } from '../../parts/form'
import { KeyMenu, releaseKeyboard } from '../../parts/keymenu'
import { Empty } from '../../parts/message'
import { State } from '../../parts/state'
import { webSocketUrl } from '../../parts/terminal-socket'
import { t } from '../../text'
import type { VM } from './actions'
import { combinations, Keyboard } from './keys'
import '../../styles/terminal.css'
import '../../styles/screens.css'

type Props = {
  vm: VM
  /** Returns the WebSocket path, for a caller without a session. */
  address?: () => Promise<string>
  /** Adds a button that types this password. */
  password?: string
}

export default function Screen({ vm, ...rest }: Props) {
  if (vm.state !== 'running' && vm.state !== 'paused') return <Empty title={t.vms.off} hint={t.vms.offHint} />
  return <Connected key={vm.id} vm={vm} {...rest} />
}

const key = 'cloister-keyboard-'

function Connected({ vm, address, password }: Props) {
  const box = useRef<HTMLDivElement>(null)
  const container = useRef<HTMLDivElement>(null)
  const screen = useRef<RFB>(null)
  const [phase, setPhase] = useState<'opening' | 'open' | 'lost'>('opening')
  const [typing, setTyping] = useState(false)
  const keyboard = useRef<Keyboard>(null)
  const [layout, setLayout] = useState(() => localStorage.getItem(key + vm.id) ?? vm.keyboard ?? '')
  const chosen = useRef(layout)
  const choose = (next: string) => {
    chosen.current = next
    if (keyboard.current) keyboard.current.layout = next
    localStorage.setItem(key + vm.id, next)
    setLayout(next)
    screen.current?.focus()
  }

  useEffect(() => {
    let retryTimer: ReturnType<typeof setTimeout> | undefined
    let retryDelay = 300
    let closed = false
    const reopen = () => {
      screen.current = null
      if (closed) return
      setPhase('lost')
      retryTimer = setTimeout(open, retryDelay)
      retryDelay = Math.min(retryDelay * 1.6, 5000)
    }
    const open = () =>
      void Promise.resolve(address?.() ?? apiUrl(`/v1/vms/${encodeURIComponent(vm.id)}/screen`)).then(attach, reopen)
    const attach = (path: string) => {
      if (closed || !container.current) return
      const rfb = new RFB(container.current, webSocketUrl(path), { shared: true })
      rfb.scaleViewport = true
      rfb.background = '#000'
      rfb.addEventListener('connect', () => {
        retryDelay = 300
        setPhase('open')
        rfb.focus()
      })
      rfb.addEventListener('clipboard', event => void copyText((event as CustomEvent<{ text: string }>).detail.text))
      rfb.addEventListener('disconnect', reopen)
      screen.current = rfb
      keyboard.current = new Keyboard(rfb)
      keyboard.current.layout = chosen.current
    }
    open()
    return () => {
      closed = true
      clearTimeout(retryTimer)
      screen.current?.disconnect()
    }
  }, [vm.id, address])

  const send = (keys: (typeof combinations)[number]) => {
    keyboard.current?.press(keys.keys)
    screen.current?.focus()
  }
  const paste = async () => {
    // Full screen would hide the dialog, and leaving it moves the layout and the focus.
    if (document.fullscreenElement) await document.exitFullscreen()
    setTyping(true)
  }
  return (
    <div className="screen" ref={box} onKeyDownCapture={releaseKeyboard}>
      <div className="tools">
        <State is={phase === 'open' ? 'running' : phase === 'lost' ? 'lost' : 'changing'}>{t.vms[phase]}</State>
        <span className="soft small">{t.vms.releaseHint}</span>
        <NativeSelect
          size="xs"
          className="keyboard"
          aria-label={t.vms.keyboard}
          title={t.vms.keyboardHint}
          value={layout}
          onChange={event => choose(event.currentTarget.value)}
          data={Object.entries(t.vms.keyboards).map(([value, label]) => ({ value, label }))}
        />
        <KeyMenu of={combinations} send={send} disabled={phase !== 'open'} />
        {password && (
          <Button
            size="compact-xs"
            variant="default"
            disabled={phase !== 'open'}
            onClick={() => void keyboard.current?.type(password).then(() => screen.current?.focus())}
          >
            {t.vms.typePassword}
          </Button>
        )}
        <Button size="compact-xs" variant="default" disabled={phase !== 'open'} onClick={() => void paste()}>
          {t.vms.paste}
        </Button>
        <button
          type="button"
          className="icon"
          aria-label={t.vms.full}
          title={t.vms.full}
          onClick={() => void box.current?.requestFullscreen()}
        >
          <IconMaximize size={15} />
        </button>
      </div>
      <section className="place" ref={container} aria-label={t.vms.screenOf(vm.name)} />
      {typing && (
        <Form
          title={t.vms.paste}
          verb={t.vms.pasteVerb}
          fields={[{ name: 'text', label: t.vms.pasteHint, kind: 'lines' }]}
          run={async values => {
            await keyboard.current?.type(values.text ?? '')
          }}
          done={t.vms.pasted}
          close={() => {
            setTyping(false)
            screen.current?.focus()
          }}
        />
      )}
    </div>
  )
}
