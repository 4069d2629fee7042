import { Button } from '@mantine/core'
import { useQuery } from '@tanstack/react-query'
import { useNavigate } from '@tanstack/react-router'
import { useState } from 'react'
import { api, type Schema, unwrap } from '../api/client'
import { usePermissions } from '../api/me'
import { images, templates, workshops } from '../api/queries'
import { RelativeTime } from '../parts/age'
import { Form, type Values } from '../parts/form'
import { quote } from '../parts/format'
import { parseNumber, parseSize } from '../parts/input'
import { Listing } from '../parts/listing'
import { Empty } from '../parts/message'
import type { Column } from '../parts/table'
import { usePageSearch } from '../search'
import { t } from '../text'
import { Links, peopleField } from './workshop/links'
import { parsePeople } from './workshop/people'

type Workshop = Schema<'Workshop'>

export const sourceOf = (workshop: Workshop) =>
  workshop.image ? t.workshops.image(workshop.image) : t.workshops.template(workshop.template ?? 'base')

const pad = (value: number) => String(value).padStart(2, '0')

/** Formats a date in local time, for datetime-local inputs and the CLI. */
const written = (at: Date) =>
  `${at.getFullYear()}-${pad(at.getMonth() + 1)}-${pad(at.getDate())}T${pad(at.getHours())}:${pad(at.getMinutes())}`

/** Returns 17:00 today or tomorrow, when most courses end. */
function afternoon(): string {
  const at = new Date()
  at.setHours(17, 0, 0, 0)
  if (at.getTime() < Date.now() + 3600_000) at.setDate(at.getDate() + 1)
  return written(at)
}

const deadlineOf = (values: Values) =>
  values.length === atTime ? new Date(values.until ?? '') : new Date(Date.now() + Number(values.length) * 1000)

const untilOf = (values: Values) => (values.length === atTime ? (values.until ?? '') : `${Number(values.length) / 3600}h`)

/** The duration option for a custom end time. */
const atTime = 'at'

const columns: Column<Workshop>[] = [
  { name: t.workshops.name, cell: workshop => workshop.name, order: workshop => workshop.name },
  { name: t.workshops.sourceColumn, width: '24%', phone: 'hide', cell: sourceOf },
  {
    name: t.workshops.joined,
    width: '110px',
    number: true,
    phone: 'side',
    cell: workshop => t.parts.of(String(workshop.joined ?? 0), String(workshop.places)),
    order: workshop => workshop.joined ?? 0,
  },
  {
    name: t.workshops.ends,
    width: '130px',
    number: true,
    cell: workshop => <RelativeTime at={workshop.deadline} />,
    order: workshop => workshop.deadline,
  },
]

export function Workshops() {
  const search = usePageSearch()
  const navigate = useNavigate()
  const can = usePermissions()
  const open = (what: string | undefined) => void navigate({ to: '.', search: (old: object) => ({ ...old, new: what }) } as never)
  return (
    <Listing
      title={t.workshops.title}
      from={useQuery(workshops)}
      columns={columns}
      id={item => item.id}
      to={item => ({ to: `/workshops/${item.id}` }) as never}
      texts={item => [item.name, item.template, item.image]}
      actions={can.use && <Button onClick={() => open('workshop')}>{t.workshops.create}</Button>}
      empty={
        <Empty
          title={t.workshops.none}
          hint={t.workshops.noneHint}
          command="cloister workshop create python --seats 30 --until 17:00"
        />
      }
    >
      {search.new && can.use && <New close={() => open(undefined)} />}
    </Listing>
  )
}

function New({ close }: { close: () => void }) {
  const navigate = useNavigate()
  const [created, setCreated] = useState<Schema<'CreatedWorkshop'>>()
  const boxes = useQuery(templates).data ?? []
  const disks = useQuery(images).data ?? []
  if (created)
    return (
      <Links
        of={created.link ? [{ link: created.link }] : (created.invitations ?? [])}
        title={t.workshops.links(created.name)}
        file={created.name}
        close={() => void navigate({ to: `/workshops/${created.id}` })}
      />
    )
  const names = boxes.flatMap(item => (item.kind === 'snapshot' ? [] : (item.names ?? []).slice(0, 1)))
  const from: [string, string][] = [
    ...names
      .toSorted((a, b) => Number(b === 'base') - Number(a === 'base'))
      .map((name): [string, string] => [`template ${name}`, t.workshops.template(name)]),
    ...disks
      .filter(item => item.state === 'ready')
      .map((item): [string, string] => [`image ${item.name}`, t.workshops.image(item.name)]),
  ]
  return (
    <Form
      title={t.workshops.create}
      verb={t.workshops.createVerb}
      fields={[
        { name: 'name', label: t.workshops.name, hint: t.workshops.nameHint, required: true },
        {
          name: 'from',
          label: t.workshops.source,
          kind: 'choice',
          choices: from.length ? from : [['template base', t.workshops.template('base')]],
        },
        {
          name: 'length',
          label: t.workshops.duration,
          kind: 'choice',
          choices: [...Object.entries(t.workshops.durations), [atTime, t.workshops.custom]],
          value: '14400',
        },
        {
          name: 'until',
          label: t.workshops.until,
          kind: 'moment',
          value: afternoon(),
          required: true,
          when: values => values.length === atTime,
        },
        { name: 'cpus', label: t.workshops.cpus, value: '2', when: values => !!values.from?.startsWith('image ') },
        { name: 'memory', label: t.workshops.memory, value: '2GiB', when: values => !!values.from?.startsWith('image ') },
        { name: 'places', label: t.workshops.seats, hint: t.workshops.seatsHint },
        peopleField(t.workshops.participantsHint),
        { name: 'task', label: t.workshops.instructions, hint: t.workshops.instructionsHint, kind: 'lines' },
      ]}
      command={values => {
        const [kind = '', name = ''] = (values.from ?? '').split(' ')
        return (
          `cloister workshop create ${quote(values.name || 'NAME')}${name && name !== 'base' ? ` --${kind} ${quote(name)}` : ''}` +
          `${values.places ? ` --seats ${quote(values.places)}` : ''}${values.people?.trim() ? ' --roster people.csv' : ''}` +
          `${values.task?.trim() ? ' --instructions task.md' : ''} --until ${untilOf(values)}`
        )
      }}
      run={values => {
        const [kind = 'template', name = 'base'] = (values.from || 'template base').split(' ')
        return unwrap(
          api.POST('/v1/workshops', {
            body: {
              name: values.name?.trim() ?? '',
              [kind]: name,
              ...(kind === 'image' && { cpus: parseNumber(values.cpus ?? ''), memory_bytes: parseSize(values.memory ?? '') }),
              places: parseNumber(values.places ?? ''),
              deadline: deadlineOf(values).toISOString(),
              instructions: values.task || undefined,
              people: parsePeople(values.people),
            },
          }),
        )
      }}
      done={item => t.workshops.created(item.name)}
      kinds={['workshops']}
      after={item => {
        setCreated(item)
        return 'stay'
      }}
      close={close}
    />
  )
}
