import type RFB from '@novnc/novnc'
import { t } from '../../text'
import { keyFor, layouts } from './layouts'

type Key = [keysym: number, code: string]

const control: Key = [0xffe3, 'ControlLeft']
const alt: Key = [0xffe9, 'AltLeft']
const shift: Key = [0xffe1, 'ShiftLeft']
const altgr: Key = [0xfe03, 'AltRight']
const space: Key = [0x20, 'Space']
const f = (number: number): Key => [0xffbd + number, `F${number}`]

/** Key combinations that the browser or the local operating system would intercept. */
export const combinations: { name: string; keys: Key[] }[] = [
  { name: 'Ctrl+Alt+Del', keys: [control, alt, [0xffff, 'Delete']] },
  { name: 'Ctrl+Alt+F1', keys: [control, alt, f(1)] },
  { name: 'Ctrl+Alt+F2', keys: [control, alt, f(2)] },
  { name: 'Ctrl+Alt+F7', keys: [control, alt, f(7)] },
  { name: 'Alt+Tab', keys: [alt, [0xff09, 'Tab']] },
  { name: 'Alt+F4', keys: [alt, f(4)] },
  { name: 'Super', keys: [[0xffeb, 'MetaLeft']] },
  { name: 'Escape', keys: [[0xff1b, 'Escape']] },
]

type Send = (keysym: number, code: string, down: boolean) => void

/** Presses the keys in order and releases them in reverse order. */
function press(send: Send, keys: Key[]) {
  for (const [keysym, code] of keys) send(keysym, code, true)
  for (const [keysym, code] of keys.toReversed()) send(keysym, code, false)
}

/** Returns the X11 keysym of a character. */
const keysymOf = (char: string) => {
  const point = char.codePointAt(0) ?? 0
  return point < 0x100 ? point : 0x1000000 + point
}

/** Returns the character of a keysym, or an empty string. Some browsers send the legacy keysym for the euro sign. */
function charOf(keysym: number): string {
  if (keysym === 0x20ac) return '€'
  if (keysym >= 0x1000100 && keysym <= 0x110ffff) return String.fromCodePoint(keysym - 0x1000000)
  return (keysym >= 0x20 && keysym < 0x7f) || (keysym >= 0xa0 && keysym < 0x100) ? String.fromCharCode(keysym) : ''
}

/** Returns the keystrokes that type a character in a layout. A character without a key is sent as a bare keysym. */
export function keysFor(char: string, keyboard: string): Key[][] {
  if (char === '\n') return [[[0xff0d, 'Enter']]]
  if (char === '\t') return [[[0xff09, 'Tab']]]
  const layout = layouts[keyboard] ?? layouts.us
  const position = layout && keyFor(layout, char)
  if (!position) return [[[keysymOf(char), '']]]
  const keys: Key[] = [[keysymOf(char), position.code]]
  if (position.shift) keys.unshift(shift)
  if (position.altgr) keys.unshift(altgr)
  return position.dead ? [keys, [space]] : [keys]
}

/** Translates the user's keystrokes to the guest's keyboard layout. */
export class Keyboard {
  /** The guest's layout. If empty, keystrokes pass through unchanged. */
  layout = ''
  private readonly send: Send
  private readonly held = new Map<string, number>()

  constructor(screen: RFB) {
    this.send = screen.sendKey.bind(screen)
    screen.sendKey = (keysym, code, down) => this.take(keysym, code ?? '', down ?? true)
  }

  press(keys: Key[]) {
    press(this.send, keys)
  }

  /** Types a text with a delay after each character, so that the guest drops none. Throws if the layout lacks one of them. */
  async type(text: string) {
    const missing = [...new Set(text.replaceAll('\r\n', '\n'))].filter(char => !keysFor(char, this.layout)[0]?.at(-1)?.[1])
    if (missing.length > 0) throw new Error(t.vms.untypable(missing.join(' ')))
    for (const char of text.replaceAll('\r\n', '\n')) {
      for (const keys of keysFor(char, this.layout)) this.press(keys)
      await new Promise(done => setTimeout(done, 8))
    }
  }

  private take(keysym: number, code: string, down: boolean) {
    if (/^(Shift|Control|Alt|Meta)/.test(code)) {
      if (down) this.held.set(code, keysym)
      else this.held.delete(code)
    }
    const char = this.layout && charOf(keysym)
    if (!char) return this.send(keysym, code, down)
    const commands = ['ControlLeft', 'ControlRight', 'AltLeft', 'MetaLeft', 'MetaRight'].some(item => this.held.has(item))
    if (commands && !this.held.has('AltRight')) {
      const [, position] = keysFor(char.toLowerCase(), this.layout)[0]?.at(-1) ?? []
      return this.send(keysym, position || code, down)
    }
    if (!down) return // the release was sent with the press
    const held = [...this.held]
    for (const [item, of] of held) this.send(of, item, false)
    for (const keys of keysFor(char, this.layout)) this.press(keys)
    for (const [item, of] of held) this.send(of, item, true)
  }
}
