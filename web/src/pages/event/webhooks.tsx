import { Button } from '@mantine/core'
import { IconPlayerPause, IconPlayerPlay, IconSend, IconTrash } from '@tabler/icons-react'
import { useQuery } from '@tanstack/react-query'
import { useState } from 'react'
import { api, forProject, type Schema, unwrap } from '../../api/client'
import { act } from '../../parts/act'
import { RelativeTime } from '../../parts/age'
import { confirmAction } from '../../parts/confirm'
import { Command } from '../../parts/copy'
import { InfoDialog } from '../../parts/dialog'
import { Form } from '../../parts/form'
import { quote, shell } from '../../parts/format'
import { Listing } from '../../parts/listing'
import { Empty } from '../../parts/message'
import { State } from '../../parts/state'
import { t } from '../../text'
import { EventTabs } from './tabs'

type Webhook = Schema<'Webhook'>

const kinds = ['webhooks']
const at = (webhook: Webhook) => ({ params: { path: { id: webhook.id } }, ...forProject(webhook) })
const types = (text: string | undefined) => (text ?? '').split(/[\s,]+/).filter(Boolean)

const enable = (webhook: Webhook) =>
  act({
    done: webhook.enabled ? t.events.disabled : t.events.enabled,
    command: webhook.enabled ? shell`cloister webhook disable ${webhook.id}` : shell`cloister webhook enable ${webhook.id}`,
    kinds,
    run: () => unwrap(api.PATCH('/v1/webhooks/{id}', { ...at(webhook), body: { enabled: !webhook.enabled } })),
  })

const test = (webhook: Webhook) =>
  act({
    done: t.events.tested,
    command: shell`cloister webhook test ${webhook.id}`,
    kinds,
    run: async () => {
      const sent = await unwrap(api.POST('/v1/webhooks/{id}/test', at(webhook)))
      if (sent.state !== 'delivered') throw new Error(`${t.events.notDelivered}: ${sent.answer || sent.status}`)
    },
  })

const remove = (webhook: Webhook) =>
  confirmAction({
    title: t.events.removeTitle(webhook.url),
    text: t.events.removeText,
    verb: t.events.remove,
    done: t.events.removed,
    command: shell`cloister webhook rm ${webhook.id}`,
    kinds,
    run: () => unwrap(api.DELETE('/v1/webhooks/{id}', at(webhook))),
  })

function Last({ of: webhook }: { of: Webhook }) {
  const last = webhook.last_delivery
  if (!webhook.enabled) return <State is="paused">{t.events.off}</State>
  if (!last) return <span className="soft">{t.events.noDeliveries}</span>
  const state = { delivered: 'succeeded', waiting: 'waiting', failed: 'failed' }[last.state]
  return (
    <>
      <State is={state}>{last.state === 'delivered' ? t.events.delivered : last.answer}</State> <RelativeTime at={last.time} />
    </>
  )
}

/** Lists the project's webhooks. */
export default function Webhooks() {
  const [creating, setCreating] = useState(false)
  const [created, setCreated] = useState<Schema<'CreatedWebhook'>>()
  return (
    <Listing
      title={t.events.webhooks}
      from={useQuery({
        queryKey: kinds,
        queryFn: ({ signal }) => unwrap(api.GET('/v1/webhooks', { signal })),
        refetchInterval: 10_000,
      })}
      id={item => item.id}
      texts={item => [item.url, item.id, ...(item.events ?? [])]}
      filters={<EventTabs chosen="webhooks" />}
      actions={<Button onClick={() => setCreating(true)}>{t.events.create}</Button>}
      columns={[
        { name: t.events.url, cell: item => item.url, order: item => item.url },
        { name: t.events.types, width: '26%', cell: item => item.events?.join(', ') || t.events.allTypes },
        { name: t.events.lastDelivery, width: '28%', phone: 'below', cell: item => <Last of={item} /> },
      ]}
      rowActions={item => (
        <>
          {[
            { name: t.events.test, icon: IconSend, run: () => void test(item) },
            {
              name: item.enabled ? t.events.disable : t.events.enable,
              icon: item.enabled ? IconPlayerPause : IconPlayerPlay,
              run: () => void enable(item),
            },
            { name: t.events.remove, icon: IconTrash, run: () => remove(item) },
          ].map(action => (
            <button
              key={action.name}
              type="button"
              className="icon"
              aria-label={`${action.name} ${item.url}`}
              title={action.name}
              onClick={action.run}
            >
              <action.icon size={15} />
            </button>
          ))}
        </>
      )}
      empty={
        <Empty
          title={t.events.noWebhooks}
          hint={t.events.webhooksHint}
          command="cloister webhook create https://example.org/events"
        >
          <Button onClick={() => setCreating(true)}>{t.parts.addFirst}</Button>
        </Empty>
      }
    >
      {creating && (
        <Form
          title={t.events.create}
          text={t.events.webhooksHint}
          verb={t.events.create}
          fields={[
            { name: 'url', label: t.events.url, required: true },
            { name: 'events', label: t.events.types, hint: t.events.typesHint },
          ]}
          command={values =>
            shell`cloister webhook create ${values.url || 'URL'}` +
            (types(values.events).length ? ` --event ${quote(types(values.events).join(','))}` : '')
          }
          run={values =>
            unwrap(api.POST('/v1/webhooks', { body: { url: values.url?.trim() ?? '', events: types(values.events) } }))
          }
          done={t.events.created}
          kinds={kinds}
          after={setCreated}
          close={() => setCreating(false)}
        />
      )}
      {created && (
        <InfoDialog title={t.events.secretTitle} close={() => setCreated(undefined)}>
          <p>{t.events.secretText}</p>
          <Command text={created.secret} />
        </InfoDialog>
      )}
    </Listing>
  )
}
