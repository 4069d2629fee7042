import { apiUrl, fetchRaw, type Schema } from '../../api/client'

type Person = Schema<'Person'>

/** Parses one person per line: a name, an email address, or both, as in Ada <ada@example.org>. */
export function parsePeople(text: string | undefined): Person[] {
  return (text ?? '')
    .split(/\r?\n/)
    .map(line => line.trim())
    .filter(Boolean)
    .map(line => {
      const both = /^(.*?)\s*<([^<>\s]+@[^<>\s]+)>$/.exec(line)
      if (both) return both[1] ? { name: both[1], mail: both[2] } : { mail: both[2] }
      return /^[^\s@]+@[^\s@]+$/.test(line) ? { mail: line } : { name: line }
    })
}

/** Formats people in the form that parsePeople reads. */
export const writePeople = (all: Person[]) =>
  all.map(item => (item.name && item.mail ? `${item.name} <${item.mail}>` : (item.name ?? item.mail ?? ''))).join('\n')

/** Sends a CSV file or a workbook to the server for parsing. */
export async function readRoster(file: File, encoding: string): Promise<Schema<'RosterReport'>> {
  const answer = await fetchRaw(apiUrl('/v1/workshops/roster/report', { encoding }), {
    method: 'POST',
    body: file,
    headers: { 'Content-Type': 'application/octet-stream' },
  })
  return answer.json()
}

/** Escapes a cell so that spreadsheets do not evaluate it as a formula. */
const cell = (text: string | undefined) => {
  const plain = (text ?? '').replace(/\s+/g, ' ')
  return /^[=+\-@]/.test(plain) ? `'${plain}` : plain
}

/** Formats links as tab-separated rows, for pasting into a spreadsheet or an email. */
export const linkRows = (all: Schema<'Invitation'>[]) =>
  all.map(item => [item.name, item.mail, item.link].filter(Boolean).map(cell).join('\t')).join('\n')

/** Formats links as CSV, with the byte order mark and CRLF line endings that spreadsheets expect. */
export function linkCSV(all: Schema<'Invitation'>[]): string {
  const rows = [['name', 'mail', 'link'], ...all.map(item => [item.name, item.mail, item.link].map(cell))]
  return `\ufeff${rows.map(row => row.map(text => `"${text.replaceAll('"', '""')}"`).join(',')).join('\r\n')}\r\n`
}
