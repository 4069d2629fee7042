import { NativeSelect } from '@mantine/core'
import { useRef, useState } from 'react'
import { t } from '../../text'
import { readRoster, writePeople } from './people'

/** Imports a roster into a field, and shows how the file was read. */
export function RosterImport({ set }: { set: (people: string) => void }) {
  const picker = useRef<HTMLInputElement>(null)
  const [notes, setNotes] = useState<string[]>([])
  const [legacyFile, setLegacyFile] = useState<File>()
  const [error, setError] = useState('')
  const read = async (file: File | undefined, encoding = '') => {
    if (!file) return
    setError('')
    setNotes([])
    if (!encoding) setLegacyFile(undefined)
    try {
      const report = await readRoster(file, encoding)
      set(writePeople(report.people))
      setNotes([t.workshops.imported(report.people.length), ...report.notes])
      if (report.encoding_assumed) setLegacyFile(file)
    } catch (err) {
      setError((err as Error).message)
    }
    if (picker.current) picker.current.value = '' // lets the user select the same file again
  }
  return (
    <div className="small">
      <input
        ref={picker}
        type="file"
        hidden
        aria-label={t.workshops.fromFile}
        onChange={event => void read(event.currentTarget.files?.[0])}
      />
      <button type="button" className="plain link" onClick={() => picker.current?.click()}>
        {t.workshops.fromFile}
      </button>
      <ul className="soft" aria-live="polite">
        {notes.map(note => (
          <li key={note}>{note}</li>
        ))}
      </ul>
      {legacyFile && (
        <NativeSelect
          size="xs"
          label={t.workshops.encoding}
          data={Object.entries(t.workshops.encodings).map(([value, name]) => ({ value, label: `${name} (${value})` }))}
          onChange={event => void read(legacyFile, event.currentTarget.value)}
        />
      )}
      {error && (
        <p className="error" role="alert">
          {error}
        </p>
      )}
    </div>
  )
}
