// The members of noVNC that the console uses; the package has no types.
declare module '@novnc/novnc' {
  export default class RFB extends EventTarget {
    constructor(target: HTMLElement, url: string, options?: { shared?: boolean })
    scaleViewport: boolean
    focusOnClick: boolean
    background: string
    disconnect(): void
    sendCredentials(credentials: { password: string }): void
    focus(): void
    sendKey(keysym: number, code: string | null, down?: boolean): void
    clipboardPasteFrom(text: string): void
  }
}
