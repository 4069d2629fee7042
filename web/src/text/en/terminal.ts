export const terminal = {
  opening: 'Connecting',
  open: 'Connected',
  lost: 'Connection lost. Reconnecting…',
  ended: (code: number | undefined) => (code ? `The shell exited with code ${code}.` : 'The shell exited.'),
  newShell: 'Open a new shell',
  dropped: 'Some output was dropped while the terminal was disconnected',
  keys: 'Ctrl+Shift+C copies, Ctrl+Shift+V pastes, Shift+Esc releases the keyboard',
  menu: 'Send keys',
  reader: 'Screen reader mode',
  input: 'Terminal input. Shift+Esc releases the keyboard.',
  full: 'Full screen',
}
