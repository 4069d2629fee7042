import type { FitAddon } from '@xterm/addon-fit'
import type { Terminal } from '@xterm/xterm'
import { t } from '../text'

export type Size = { columns: number; rows: number }

export type Phase = 'opening' | 'open' | 'lost' | 'ended'

/** Returns the URL of a new terminal, or of a process from an offset. If fresh is true, the server should replay earlier output. */
export type Address = (
  size: Size,
  process: number | undefined,
  fresh: boolean,
  offset: number | undefined,
) => string | Promise<string>

type ControlMessage = { process?: number; offset?: number; exit?: number; replay?: boolean; columns?: number; rows?: number }

type Line = {
  term: Terminal
  fit: FitAddon
  /** See the props of Terminal. */
  serial?: boolean
  storageKey?: string
  /** Attach to another user's terminal, whose size that user controls. */
  mirror?: boolean
  address: Address
  phase: (now: Phase) => void
  exit: (code: number | undefined) => void
}

/** The WebSocket close code that detaches from the shell and leaves it running. */
const detachCode = 4000

const encoder = new TextEncoder()

/** Converts a path to an absolute WebSocket URL, because some browsers reject relative ones. */
export function webSocketUrl(path: string): string {
  const url = new URL(path, location.href)
  url.protocol = url.protocol === 'https:' ? 'wss:' : 'ws:'
  return url.href
}

/** Stores a terminal's process ID for the lifetime of the tab. */
function processStore(storageKey: string | undefined) {
  const key = `cloister-terminal-${storageKey}`
  return {
    get: () => (storageKey && Number(sessionStorage.getItem(key))) || undefined,
    set: (process: number | undefined) => {
      if (!storageKey) return
      if (process === undefined) sessionStorage.removeItem(key)
      else sessionStorage.setItem(key, String(process))
    },
  }
}

/** Connects a terminal, and reconnects with backoff, until the returned function is called. */
export function connect({ term, fit, serial, storageKey, mirror, address, phase, exit }: Line): () => void {
  const stored = processStore(storageKey)
  let socket: WebSocket | undefined
  let process = stored.get()
  let offset: number | undefined // the bytes of output so far
  let found = false // the server has confirmed that the process exists
  let retryTimer: ReturnType<typeof setTimeout> | undefined
  let retryDelay = 300
  let closed = false
  let fresh = true
  let replaying = false // the next message is a replay, so its terminal queries must not be answered again
  let silent = false
  const send = (data: Uint8Array<ArrayBuffer> | string) => socket?.readyState === WebSocket.OPEN && socket.send(data)

  const continueAt = (next: number | undefined) => {
    if (offset !== undefined && next !== undefined && next > offset) term.write(`\r\n[${t.terminal.dropped}]\r\n`)
    offset = next
  }
  const onControlMessage = (message: ControlMessage) => {
    if (message.replay) {
      replaying = true
      term.reset()
    }
    if (mirror) {
      if (message.columns && message.rows) term.resize(message.columns, message.rows)
      return
    }
    if (message.process !== undefined) {
      process = message.process
      found = true
      continueAt(message.offset)
      stored.set(process)
    }
    if (message.exit === undefined) return
    stored.set(undefined)
    process = undefined
    offset = undefined
    if (!found) return // the stored process exited earlier; the next connection starts a new shell
    closed = true
    exit(message.exit)
    phase('ended')
  }
  const reopen = () => {
    if (closed) return
    phase('lost')
    retryTimer = setTimeout(open, retryDelay)
    retryDelay = Math.min(retryDelay * 1.6, 5000)
  }
  const open = () => {
    if (!mirror) fit.fit()
    void Promise.resolve(address({ columns: term.cols, rows: term.rows }, process, fresh, offset)).then(attach, reopen)
  }
  const attach = (path: string) => {
    if (closed) return
    socket = new WebSocket(webSocketUrl(path))
    fresh = false
    socket.binaryType = 'arraybuffer'
    socket.onopen = () => {
      retryDelay = 300
      phase('open')
    }
    socket.onmessage = event => {
      if (typeof event.data === 'string') onControlMessage(JSON.parse(event.data))
      else show(new Uint8Array(event.data as ArrayBuffer))
    }
    socket.onclose = event => {
      if (closed) return
      if (event.code === 1000 && !serial && !mirror) return open() // the stored process has exited; start a new shell
      reopen()
    }
  }
  const show = (data: Uint8Array) => {
    if (!replaying && offset !== undefined) offset += data.length
    if (!replaying) return term.write(data)
    replaying = false
    silent = true
    term.write(data, () => {
      silent = false
    })
  }
  const typed = [
    term.onData(text => !silent && send(encoder.encode(text))),
    term.onBinary(text => !silent && send(Uint8Array.from(text, item => item.charCodeAt(0)))),
    term.onResize(({ cols, rows }) => !serial && !mirror && send(JSON.stringify({ columns: cols, rows }))),
  ]
  open()
  return () => {
    closed = true
    clearTimeout(retryTimer)
    for (const item of typed) item.dispose()
    socket?.close(storageKey ? detachCode : undefined)
  }
}
