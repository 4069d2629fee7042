import { useLayoutEffect, useRef } from 'react'
import type { Schema } from '../api/client'
import { t } from '../text'
import { clock, moment } from './format'
import '../styles/lines.css'

/** A log viewer. It follows new lines while it is scrolled to the bottom. */
export function Lines({ of: all }: { of: Schema<'LogEntry'>[] }) {
  const container = useRef<HTMLDivElement>(null)
  const atEnd = useRef(true)
  // biome-ignore lint/correctness/useExhaustiveDependencies: runs for each new line
  useLayoutEffect(() => {
    if (atEnd.current && container.current) container.current.scrollTop = container.current.scrollHeight
  }, [all.length])
  return (
    <div
      ref={container}
      className="lines"
      role="log"
      aria-label={t.logs.name}
      // biome-ignore lint/a11y/noNoninteractiveTabindex: must be focusable for keyboard scrolling
      tabIndex={0}
      onScroll={event => {
        const { scrollHeight, scrollTop, clientHeight } = event.currentTarget
        atEnd.current = scrollHeight - scrollTop - clientHeight < 30
      }}
    >
      {all.map((item, at) => (
        <div key={at} className={`line ${item.level}`}>
          <time dateTime={item.time} title={moment(item.time)}>
            {clock(item.time)}
          </time>
          <span>
            {item.message}
            {item.fields?.cmd && `: ${item.fields.cmd} ${item.fields.args ?? ''}`}
          </span>
        </div>
      ))}
    </div>
  )
}
