import { t } from '../text'

const units: Record<string, number> = { '': 0, k: 1, m: 2, g: 3, t: 4, p: 5 }

/** Parses a size such as 10GiB, 10 GB or 1,5g. A bare number means GiB. Returns undefined if empty and throws if invalid. */
export function parseSize(text: string): number | undefined {
  const given = text.trim()
  if (!given) return undefined
  const found = /^(\d+(?:[.,]\d+)?)\s*([kmgtp]?)(i?b?|)$/i.exec(given)
  const unit = found?.[2]?.toLowerCase() ?? ''
  const bare = found && !unit && !found[3]
  const value = Number(found?.[1]?.replace(',', '.')) * 1024 ** (bare ? 3 : (units[unit] ?? 0))
  if (!found || !(value > 0)) throw new Error(t.parts.badSize(given))
  return Math.round(value)
}

/** Formats a size as a CLI argument, with its unit. Invalid input is returned unchanged; the error appears on submit. */
export function sizeArgument(text: string): string {
  const found = /^(\d+(?:[.,]\d+)?)\s*([kmgtp]?)(i?b?)$/i.exec(text.trim())
  if (!found) return text.trim()
  const unit = found[2] ? `${found[2].toUpperCase()}iB` : found[3] ? 'B' : 'GiB'
  return `${found[1]?.replace(',', '.')}${unit}`
}

/** Parses a non-negative integer or decimal. Returns undefined if empty and throws if invalid. */
export function parseNumber(text: string): number | undefined {
  const given = text.trim().replace(',', '.')
  if (!given) return undefined
  const value = Number(given)
  if (!Number.isFinite(value) || value < 0) throw new Error(t.parts.badNumber(text.trim()))
  return value
}

/** Parses the GPUs of a request. In the API, -1 asks for none, and no value inherits the number. */
export function parseGPUs(text: string): number | undefined {
  const count = parseNumber(text)
  return count === 0 ? -1 : count
}

/** Formats a number as a CLI argument. */
export const numberArgument = (text: string) => text.trim().replace(',', '.')

/** Parses name=value lines. Throws on an invalid line. */
export function pairs(text: string): Record<string, string> {
  const out: Record<string, string> = {}
  for (const line of text.split(/\r?\n/).map(item => item.trim())) {
    if (!line) continue
    const at = line.indexOf('=')
    if (at < 1) throw new Error(t.parts.badLine(line))
    out[line.slice(0, at).trim()] = line.slice(at + 1).trim()
  }
  return out
}

const letters: Record<string, string> = {
  ä: 'ae',
  ö: 'oe',
  ü: 'ue',
  ß: 'ss',
  æ: 'ae',
  œ: 'oe',
  ø: 'o',
  å: 'a',
  ł: 'l',
  đ: 'd',
  ð: 'd',
  þ: 'th',
  ı: 'i',
}

/** Converts free text to a valid resource name: "Vor dem Test" becomes vor-dem-test. */
export const plainName = (text: string) =>
  plain(text)
    .replace(/[^a-z0-9._:/-]+/g, '-')
    .replace(/^-+|-+$/g, '')

const plain = (text: string) =>
  text
    .normalize('NFC')
    .toLowerCase()
    .replace(/[^\0-\x7f]/g, item => letters[item] ?? item)
    .normalize('NFD')
    .replace(/\p{Mn}|['’`´]/gu, '')

/** Derives a username from a full name, as the CLI's bulk import does: "Jürgen Groß" becomes juergen.gross. */
export function userName(text: string): string {
  const [last = '', first, more] = text.split(',')
  const full = first !== undefined && more === undefined ? `${first} ${last}` : text
  return plain(full)
    .replace(/[\s,]+/g, '.')
    .replace(/^\.+|\.+$/g, '')
}

/** Returns the non-empty lines of a text. */
export const lines = (text: string | undefined) =>
  (text ?? '')
    .split(/\r?\n/)
    .map(item => item.trim())
    .filter(Boolean)
