import type { ReactNode } from 'react'
import { stateName } from './format'
import '../styles/state.css'

type Kind = 'running' | 'changing' | 'paused' | 'lost' | 'failed' | 'off'

const kinds: Record<string, Kind> = {
  running: 'running',
  ready: 'running',
  succeeded: 'running',
  paused: 'paused',
  suspended: 'paused',
  cordoned: 'paused',
  drained: 'paused',
  stopped: 'off',
  lost: 'lost',
  suspect: 'lost',
  unknown: 'lost',
  refused: 'lost',
  failed: 'failed',
  crashed: 'failed',
  missing: 'failed',
  down: 'failed',
  unreachable: 'failed',
}

const shapes: Record<Kind, ReactNode> = {
  running: <circle cx="6" cy="6" r="4" />,
  changing: (
    <path
      className="turning"
      d="M6 1.8A4.2 4.2 0 1 1 1.8 6"
      fill="none"
      stroke="currentColor"
      strokeWidth="2"
      strokeLinecap="round"
    />
  ),
  paused: <path d="M2.5 2h2.5v8H2.5zM7 2h2.5v8H7z" />,
  lost: <path d="M6 1 11.5 10.8H.5z" />,
  failed: <path d="M2.5 2.5l7 7M9.5 2.5l-7 7" fill="none" stroke="currentColor" strokeWidth="2.2" strokeLinecap="round" />,
  off: <circle cx="6" cy="6" r="3.4" fill="none" stroke="currentColor" strokeWidth="1.6" />,
}

/** Shows a state by color, shape and label. */
export function State({ is, children }: { is: string; children?: ReactNode }) {
  const kind = kinds[is] ?? 'changing'
  return (
    <span className={`state ${kind}`} title={typeof children === 'string' ? children : undefined}>
      <svg width="12" height="12" viewBox="0 0 12 12" fill="currentColor" aria-hidden="true">
        {shapes[kind]}
      </svg>
      <span>{children ?? stateName(is)}</span>
    </span>
  )
}
