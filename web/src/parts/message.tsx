import { Button } from '@mantine/core'
import { Link } from '@tanstack/react-router'
import type { ReactNode } from 'react'
import { isTransient } from '../api/client'
import { t } from '../text'
import { Command } from './copy'

/** An empty state, with an optional hint and command for getting started. */
export function Empty({
  title,
  hint,
  command,
  create,
  children,
}: {
  title: string
  hint?: string
  command?: string
  /** The label of a button that opens the page's create dialog. */
  create?: string | false
  children?: ReactNode
}) {
  return (
    <div className="message">
      <div>
        <h2>{title}</h2>
        {hint && <p className="soft">{hint}</p>}
      </div>
      {command && <Command text={command} />}
      {create && <Button renderRoot={props => <Link {...props} to="." search={{ new: 'first' }} />}>{create}</Button>}
      {children}
    </div>
  )
}

/** Shows an error message, with an optional retry button. */
export function Failed({ error, retry }: { error: Error; retry?: () => void }) {
  const busy = isTransient(error)
  return (
    <div className="message" role="alert">
      <div>
        <h2>{busy ? t.frame.busy : t.parts.failed}</h2>
        {busy && <p>{t.frame.busyHint}</p>}
        <p className="soft">{error.message}</p>
      </div>
      {retry && (
        <Button variant="default" onClick={retry}>
          {t.parts.retry}
        </Button>
      )}
    </div>
  )
}

/** A loading placeholder. */
export function Skeleton({ count = 6 }: { count?: number }) {
  return (
    <div className="bars" role="status" aria-label={t.parts.loading}>
      {Array.from({ length: count }, (_, i) => (
        <span key={i} style={{ width: `${[62, 48, 70, 55, 40, 66][i % 6]}%` }} />
      ))}
    </div>
  )
}
