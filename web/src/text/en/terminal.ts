export const terminal = {
  opening: 'Connecting',
  open: 'Connected',
  lost: 'The connection is lost; it comes back by itself',
  ended: (code: number | undefined) => (code ? `The shell ended with ${code}.` : 'The shell ended.'),
  again: 'Open another one',
  keys: 'Ctrl Shift C copies, Ctrl Shift V pastes, Shift Esc leaves',
  menu: 'Keys',
  reader: 'Screen reader mode',
  input: 'Terminal input; Shift Esc leaves it',
  full: 'Full screen',
}
