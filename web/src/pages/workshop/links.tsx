import { Button } from '@mantine/core'
import { api, forProject, type Schema, unwrap } from '../../api/client'
import { Command, Copied } from '../../parts/copy'
import { InfoDialog } from '../../parts/dialog'
import { type Field, Form } from '../../parts/form'
import { shell } from '../../parts/format'
import { saveText } from '../../parts/save'
import { t } from '../../text'
import { linkCSV, linkRows, parsePeople } from './people'
import { RosterImport } from './roster'

type Invitation = Schema<'Invitation'>

/** Shows a workshop's invite links. They are shown only once. */
export function Links({ of: all, title, file, close }: { of: Invitation[]; title: string; file: string; close: () => void }) {
  const everybody = all.length === 1 && !all[0]?.name && !all[0]?.mail
  return (
    <InfoDialog title={title} close={close}>
      <p>{everybody ? t.workshops.linkText : t.workshops.linksText}</p>
      <LinkRows of={all} file={file} />
    </InfoDialog>
  )
}

/** Shows links with copy buttons. Several links can also be copied together or downloaded as CSV. */
export function LinkRows({ of: all, file }: { of: Invitation[]; file: string }) {
  if (all.length === 1) return <Command text={all[0]?.link ?? ''} />
  return (
    <>
      <ul className="links">
        {all.map(item => (
          <li key={item.link}>
            <span className="cut">{item.name || item.mail}</span>
            <Copied text={item.link} what={t.workshops.linkName(item.name || item.mail || '')} />
          </li>
        ))}
      </ul>
      <div className="buttons">
        <Copied text={linkRows(all)} what={t.workshops.allLinks}>
          <span className="soft small">{t.parts.copy(t.workshops.allLinks)}</span>
        </Copied>
        <Button variant="default" onClick={() => saveText(`${file}.csv`, linkCSV(all))}>
          {t.workshops.saveLinks}
        </Button>
      </div>
    </>
  )
}

/** Adds participants to an existing workshop. */
export function Invite({
  workshop,
  created,
  close,
}: {
  workshop: Schema<'Workshop'>
  created: (all: Schema<'Invitation'>[]) => void
  close: () => void
}) {
  return (
    <Form
      title={t.workshops.inviteTitle(workshop.name)}
      text={t.workshops.inviteText}
      verb={t.workshops.invite}
      fields={[peopleField(t.workshops.inviteHint)]}
      command={() => shell`cloister workshop invite ${workshop.name} --roster people.csv`}
      run={values =>
        unwrap(
          api.POST('/v1/workshops/{id}/participants', {
            params: { path: { id: workshop.id } },
            ...forProject(workshop),
            body: { people: parsePeople(values.people) },
          }),
        )
      }
      done={all => t.workshops.invited(all.length)}
      kinds={['workshops']}
      after={all => {
        if (all.length > 0) created(all)
      }}
      close={close}
    />
  )
}

export const peopleField = (hint: string): Field => ({
  name: 'people',
  label: t.workshops.participants,
  hint,
  kind: 'lines',
  below: (_, set) => <RosterImport set={set} />,
})
