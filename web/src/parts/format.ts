import { t } from '../text'

const minute = 60
const hour = 60 * minute
const day = 24 * hour

/** Formats a duration with its two largest units. */
export function span(seconds: number): string {
  const s = Math.max(0, Math.round(seconds))
  const two = (big: number, bigUnit: string, small: number, smallUnit: string) =>
    small ? `${big}${bigUnit} ${small}${smallUnit}` : `${big}${bigUnit}`
  if (s < minute) return `${s}s`
  if (s < hour) return two(Math.floor(s / minute), 'm', s < 10 * minute ? s % minute : 0, 's')
  if (s < day) return two(Math.floor(s / hour), 'h', Math.floor((s % hour) / minute), 'm')
  return two(Math.floor(s / day), 'd', s < 100 * day ? Math.floor((s % day) / hour) : 0, 'h')
}

/** Like span, but with fractions of a second below a minute. */
export const exactSpan = (seconds: number) => (seconds < minute ? `${Number(seconds.toFixed(2))}s` : span(seconds))

const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB']

/** Formats a size in binary units. */
export function size(bytes: number): string {
  let value = bytes
  let unit = 0
  while (value >= 1024 && unit < units.length - 1) {
    value /= 1024
    unit++
  }
  return `${unit === 0 || value >= 100 ? Math.round(value) : Number(value.toPrecision(3))} ${units[unit]}`
}

/** Formats millicores as cores. */
export function cores(milli: number): string {
  return `${Number((milli / 1000).toFixed(2))}`
}

/** Formats the GPUs of a size with their model. It is empty without any. */
export function gpus({ gpus: count, gpu_model: model = '' }: { gpus?: number; gpu_model?: string }): string {
  return count ? `${count} ${model}`.trim() : ''
}

export function percent(part: number): string {
  return `${Math.round(part * 100)}%`
}

/** Formats a date and time in the user's locale. */
export function moment(at: string): string {
  return new Date(at).toLocaleString(undefined, { dateStyle: 'medium', timeStyle: 'medium' })
}

export function clock(at: string): string {
  return new Date(at).toLocaleTimeString(undefined, { hour12: false })
}

/** Reports whether a timestamp is set. The API omits unset times; older versions send Go's zero time, in the year 1. */
export function known(at: string | undefined): at is string {
  return !!at && !at.startsWith('0001-')
}

export function stateName(state: string): string {
  return t.parts.states[state] ?? state
}

/** A template tag that shell-quotes the values in a command. */
export function shell(parts: TemplateStringsArray, ...values: (string | number)[]): string {
  return String.raw({ raw: parts }, ...values.map(quote))
}

export function quote(value: string | number): string {
  const text = String(value)
  return /^[\w@%+=:,./-]+$/.test(text) ? text : `'${text.replaceAll("'", `'\\''`)}'`
}

/** Formats a CLI flag with a leading space, or nothing for an empty or default value. */
export const flag = (name: string, value: string | undefined, usual = '') =>
  value && value !== usual ? ` --${name} ${quote(value)}` : ''

/** Formats a date in local time, for datetime-local inputs and the CLI. */
export const localMinute = (at: Date) => new Date(at.getTime() - at.getTimezoneOffset() * 60_000).toISOString().slice(0, 16)
