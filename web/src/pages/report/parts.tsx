import type { ReactNode } from 'react'
import type { Schema } from '../../api/client'
import { State } from '../../parts/state'
import { t } from '../../text'
import '../../styles/report.css'

/** Formats the counts above zero, the highest first. */
export const tally = (counts: Record<string, number>) =>
  Object.entries(counts)
    .filter(([, count]) => count > 0)
    .toSorted(([, a], [, b]) => b - a)
    .map(([name, count]) => `${count.toLocaleString()} ${t.record.counts[name] ?? name.replaceAll('_', ' ')}`)
    .join(', ')

export const commandCounts = ({ total, failed, timed_out, running, partial }: Schema<'GuestCommands'>) =>
  t.record.commandCount(total, tally({ failed, timed_out, running }), partial)

export function Disturbances({ of: all }: { of: Schema<'Disturbance'>[] }) {
  return (
    <div className="disturbances">
      {all.map(({ kind, message }) => (
        <p key={kind}>
          <State is="failed">{t.record.kinds[kind] ?? kind}</State> <span className="soft">{message}</span>
        </p>
      ))}
    </div>
  )
}

/** A short table inside a panel. */
export function Figures({ kind, head, rows }: { kind: 'numbers' | 'commands'; head: string[]; rows: ReactNode[][] }) {
  return (
    <table className={`figures ${kind}`}>
      <thead>
        <tr>
          {head.map(name => (
            <th key={name} scope="col">
              {name}
            </th>
          ))}
        </tr>
      </thead>
      <tbody>
        {rows.map((cells, at) => (
          <tr key={at}>
            {cells.map((cell, column) => (
              <td key={column}>{cell}</td>
            ))}
          </tr>
        ))}
      </tbody>
    </table>
  )
}
