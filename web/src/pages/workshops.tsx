import { Button } from '@mantine/core'
import { useQuery } from '@tanstack/react-query'
import { useNavigate } from '@tanstack/react-router'
import { useState } from 'react'
import { api, type Schema, unwrap } from '../api/client'
import { usePermissions } from '../api/me'
import { images, snapshots, templates, workshops } from '../api/queries'
import { RelativeTime } from '../parts/age'
import { Form, type Values } from '../parts/form'
import { flag, localMinute, quote } from '../parts/format'
import { plainName, sizeArgument } from '../parts/input'
import { Listing } from '../parts/listing'
import { Empty } from '../parts/message'
import type { Column } from '../parts/table'
import { usePageSearch } from '../search'
import { t } from '../text'
import { Fit, planOf } from './workshop/fit'
import { instructionsField } from './workshop/instructions'
import { Links, peopleField } from './workshop/links'
import { parsePeople } from './workshop/people'

type Workshop = Schema<'Workshop'>

export const sourceOf = (workshop: Workshop) =>
  workshop.image ? t.workshops.image(workshop.image) : t.workshops.template(workshop.template ?? 'base')

/** Derives a workshop's name from its title: "Python 101" becomes python-101. */
const nameOf = (values: Values) =>
  values.name?.trim() ||
  plainName(values.title ?? '')
    .replace(/[^a-z0-9]+/g, '-')
    .slice(0, 40)
    .replace(/^-|-$/g, '')

const isVM = (values: Values) => !!values.from?.startsWith('image ')

/** Returns 17:00 today or tomorrow, when most courses end. */
function afternoon(): string {
  const at = new Date()
  at.setHours(17, 0, 0, 0)
  if (at.getTime() < Date.now() + 3600_000) at.setDate(at.getDate() + 1)
  return localMinute(at)
}

const deadlineOf = (values: Values) =>
  values.length === atTime ? new Date(values.until ?? '') : new Date(Date.now() + Number(values.length) * 1000)

const untilOf = (values: Values) => (values.length === atTime ? (values.until ?? '') : `${Number(values.length) / 3600}h`)

/** The duration option for a custom end time. */
const atTime = 'at'

const columns: Column<Workshop>[] = [
  {
    name: t.workshops.name,
    cell: workshop => workshop.title || workshop.name,
    order: workshop => workshop.title || workshop.name,
  },
  { name: t.vms.owner, width: '14%', phone: 'hide', cell: workshop => workshop.owner ?? '–' },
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
      texts={item => [item.name, item.title, item.owner, item.template, item.image]}
      actions={can.use && <Button onClick={() => open('workshop')}>{t.workshops.create}</Button>}
      empty={
        <Empty
          title={t.workshops.none}
          hint={t.workshops.noneHint}
          create={can.use && t.workshops.create}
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
  const saved = useQuery(snapshots()).data ?? []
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
    ...saved.map((item): [string, string] => [`template ${item.id}`, t.workshops.snapshot(item.names?.[0] ?? item.id)]),
    ...disks
      .filter(item => item.state === 'ready' && item.kind !== 'iso')
      .map((item): [string, string] => [`image ${item.name}`, t.workshops.image(item.name)]),
  ]
  return (
    <Form
      title={t.workshops.create}
      verb={t.workshops.createVerb}
      fields={[
        { name: 'title', label: t.workshops.displayTitle, hint: t.workshops.titleHint, half: true },
        { name: 'name', label: t.workshops.name, hint: t.workshops.nameHint, half: true },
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
        { name: 'cpus', label: t.workshops.cpus, value: '2', half: true, when: isVM },
        { name: 'memory', label: t.workshops.memory, value: '2GiB', half: true, when: isVM },
        peopleField(t.workshops.participantsHint),
        { name: 'places', label: t.workshops.seats, hint: t.workshops.seatsHint, below: values => <Fit values={values} /> },
        instructionsField(),
        { name: 'userData', label: t.vms.userData, kind: 'lines', when: isVM },
      ]}
      command={values => {
        const [kind = '', name = ''] = (values.from ?? '').split(' ')
        const vm =
          flag('cpus', values.cpus, '2') +
          flag('memory', sizeArgument(values.memory ?? ''), '2GiB') +
          flag('user-data', values.userData && 'user-data.yaml')
        return [
          `cloister workshop create ${quote(nameOf(values) || 'NAME')}`,
          flag('title', values.title),
          isVM(values) ? flag(kind, name) + vm : flag(kind, name, 'base'),
          flag('seats', values.places),
          flag('roster', values.people?.trim() && 'people.csv'),
          flag('instructions', values.task?.trim() && 'task.md'),
          flag('until', untilOf(values)),
        ].join('')
      }}
      run={values =>
        unwrap(
          api.POST('/v1/workshops', {
            body: {
              ...planOf(values),
              name: nameOf(values),
              title: values.title?.trim(),
              deadline: deadlineOf(values).toISOString(),
              instructions: values.task || undefined,
              user_data: isVM(values) ? values.userData : undefined,
              people: parsePeople(values.people),
            },
          }),
        )
      }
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
