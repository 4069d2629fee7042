import { Button, Checkbox, NativeSelect, Textarea, TextInput } from '@mantine/core'
import { Fragment, type ReactNode, useEffect, useRef, useState } from 'react'
import { t } from '../text'
import { act } from './act'
import { Dialog } from './dialog'

export type Values = Record<string, string>

export type Field = {
  name: string
  label: string
  hint?: string
  kind?: 'text' | 'password' | 'choice' | 'check' | 'lines' | 'code' | 'file' | 'directory' | 'moment'
  /** For a choice: the options, as [value, label]. */
  choices?: [string, string][]
  value?: string
  /** Adds a button that loads the text from a file. */
  file?: { name: string; read: (file: File) => Promise<string> }
  /** For a file: receives the selected file and returns values for other fields. This field's value is the file name. */
  take?: (file: File) => Values
  /** For a directory: receives its files and returns values for this field and others. */
  takeAll?: (files: File[]) => Promise<Values>
  /** Renders help that depends on the form's values, below the field. */
  below?: (values: Values, set: (value: string) => void) => ReactNode
  required?: boolean
  /** Show the field only when this returns true. */
  when?: (values: Values) => boolean
  autoComplete?: string
  /** Use half the width, sharing a row with an adjacent half-width field. */
  half?: boolean
}

/** Lets a long submission report progress, from 0 to 1 if it is known. The signal aborts when the dialog closes. */
export type Work = { signal: AbortSignal; onProgress: (text: string, part?: number) => void }

type Props<T> = {
  title: string
  text?: string
  /** Shown between the text and the fields. */
  picture?: ReactNode
  verb: string
  danger?: boolean
  fields: Field[]
  command?: (values: Values) => string
  run: (values: Values, work: Work) => Promise<T>
  done: string | ((answer: T, values: Values) => string)
  kinds?: string[]
  /** Called on success. Return "stay" if other content replaces the dialog. */
  after?: (answer: T) => unknown
  close: () => void
}

/** A form dialog built from field definitions, with the equivalent CLI command. A checked checkbox has the value "yes". */
export function Form<T>({ title, text, picture, verb, danger, fields, command, run, done, kinds, after, close }: Props<T>) {
  const [values, setValues] = useState<Values>(() =>
    Object.fromEntries(fields.map(item => [item.name, item.value ?? item.choices?.[0]?.[0] ?? ''])),
  )
  const set = (name: string, value: string, more?: Values) => setValues(old => ({ ...old, ...more, [name]: value }))
  const commandLine = command?.(values)
  const [progress, setProgress] = useState<{ text: string; part?: number }>()
  const stop = useRef<AbortController>(null)
  useEffect(() => () => stop.current?.abort(), [])
  const submit = async () => {
    stop.current = new AbortController()
    const work: Work = { signal: stop.current.signal, onProgress: (text, part) => setProgress({ text, part }) }
    const answer = await run(values, work).finally(() => setProgress(undefined))
    void act({
      done: typeof done === 'string' ? done : done(answer, values),
      command: commandLine,
      kinds,
      run: async () => answer,
    })
    return after?.(answer)
  }
  const shown = fields.filter(item => !item.when || item.when(values))
  const code = fields.some(item => item.kind === 'code')
  return (
    <Dialog
      wide={code}
      confirmDiscard={code}
      progress={
        progress && (
          <label className="small">
            {progress.text}
            <progress max={1} value={progress.part} />
          </label>
        )
      }
      title={title}
      verb={verb}
      danger={danger}
      command={commandLine}
      close={close}
      submit={submit}
    >
      {text && <p className="soft">{text}</p>}
      {picture}
      {rowsOf(shown).map(row => {
        const inputs = row.map(item => (
          <Fragment key={item.name}>
            <Input
              field={item}
              first={item === shown[0]}
              value={values[item.name] ?? ''}
              set={(value, more) => set(item.name, value, more)}
            />
            {item.below?.(values, value => set(item.name, value))}
          </Fragment>
        ))
        return inputs.length === 1 ? (
          inputs[0]
        ) : (
          <div key={row[0]?.name} className="pair">
            {inputs}
          </div>
        )
      })}
    </Dialog>
  )
}

function FromFile({ name, read, set }: { name: string; read: (file: File) => Promise<string>; set: (value: string) => void }) {
  const picker = useRef<HTMLInputElement>(null)
  const [error, setError] = useState('')
  const take = async (file: File | undefined) => {
    if (!file) return
    setError('')
    try {
      set(await read(file))
    } catch (err) {
      setError((err as Error).message)
    }
    if (picker.current) picker.current.value = '' // lets the user select the same file again
  }
  return (
    <>
      <input ref={picker} type="file" hidden aria-label={name} onChange={event => void take(event.currentTarget.files?.[0])} />
      <button type="button" className="plain link small" onClick={() => picker.current?.click()}>
        {name}
      </button>
      {error && (
        <p className="error small" role="alert">
          {error}
        </p>
      )}
    </>
  )
}

/** Groups fields into rows. Two consecutive half-width fields share one. */
function rowsOf(fields: Field[]): Field[][] {
  const rows: Field[][] = []
  for (const item of fields) {
    const last = rows.at(-1)
    if (item.half && last?.length === 1 && last[0]?.half) last.push(item)
    else rows.push([item])
  }
  return rows
}

type InputProps = { field: Field; first: boolean; value: string; set: (value: string, more?: Values) => void }

function Directory({ field, value, set }: Omit<InputProps, 'first'>) {
  const picker = useRef<HTMLInputElement>(null)
  const [error, setError] = useState('')
  const take = async (input: HTMLInputElement) => {
    const files = [...(input.files ?? [])]
    input.value = '' // lets the user select the same directory again
    setError('')
    try {
      const values = await field.takeAll?.(files)
      set(values?.[field.name] ?? '', values)
    } catch (err) {
      setError((err as Error).message)
    }
  }
  return (
    <div className="choose">
      <span>{field.label}</span>
      <input
        ref={picker}
        type="file"
        hidden
        aria-label={field.label}
        {...{ webkitdirectory: '' }}
        onChange={event => void take(event.currentTarget)}
      />
      <div className="chosen">
        <Button variant="default" onClick={() => picker.current?.click()}>
          {t.parts.chooseDirectory}
        </Button>
        {value ? <code className="cut">{value}/</code> : <span className="soft">{t.parts.noDirectory}</span>}
      </div>
      <span className="soft">{field.hint}</span>
      {error && (
        <p className="error" role="alert">
          {error}
        </p>
      )}
    </div>
  )
}

function Input({ field, first, value, set }: InputProps) {
  const shared = {
    label: field.label,
    description: field.hint,
    required: field.required,
    withAsterisk: false,
    'data-autofocus': first || undefined,
  }
  switch (field.kind) {
    case 'choice':
      return (
        <NativeSelect
          size="xs"
          {...shared}
          value={value}
          onChange={event => set(event.currentTarget.value)}
          data={(field.choices ?? []).map(([of, label]) => ({ value: of, label }))}
        />
      )
    case 'check':
      return (
        <Checkbox
          size="xs"
          label={field.label}
          description={field.hint}
          checked={value === 'yes'}
          onChange={event => set(event.currentTarget.checked ? 'yes' : '')}
        />
      )
    case 'directory':
      return <Directory field={field} value={value} set={set} />
    case 'code':
    case 'lines':
      return (
        <div>
          <Textarea
            {...shared}
            {...(field.kind === 'code' ? { rows: 8, wrap: 'off', className: 'code' } : { rows: 3 })}
            resize="vertical"
            spellCheck={false}
            value={value}
            onChange={event => set(event.currentTarget.value)}
          />
          {field.file && <FromFile name={field.file.name} read={field.file.read} set={set} />}
        </div>
      )
    case 'file':
      return (
        <label className="choose">
          <span>{field.label}</span>
          <input
            type="file"
            required={field.required}
            onChange={event => {
              const file = event.currentTarget.files?.[0]
              set(file?.name ?? '', file && field.take?.(file))
            }}
          />
          {field.hint && <span className="soft">{field.hint}</span>}
        </label>
      )
    default:
      return (
        <TextInput
          {...shared}
          type={field.kind === 'password' ? 'password' : field.kind === 'moment' ? 'datetime-local' : 'text'}
          autoComplete={field.autoComplete ?? 'off'}
          spellCheck={false}
          value={value}
          onChange={event => set(event.currentTarget.value)}
        />
      )
  }
}
