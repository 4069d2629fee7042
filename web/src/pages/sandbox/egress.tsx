import { IconCheck } from '@tabler/icons-react'
import { useQuery } from '@tanstack/react-query'
import { api, forProject, type Schema, unwrap } from '../../api/client'
import { usePermissions } from '../../api/me'
import { queries } from '../../api/queries'
import { confirmAction } from '../../parts/confirm'
import { clock, shell, size } from '../../parts/format'
import { Load } from '../../parts/load'
import { Empty } from '../../parts/message'
import { State } from '../../parts/state'
import { RowActions, Table } from '../../parts/table'
import { t } from '../../text'

type Entry = Schema<'EgressEntry'>
type Sandbox = Schema<'Sandbox'>

const maxEntries = 5000
const maxRules = 20

/** Adds the new entries to those that are loaded. The result is newest first. */
async function readLog(id: string, signal: AbortSignal): Promise<Entry[]> {
  let all = queries.getQueryData<Entry[]>(['egress', id]) ?? []
  for (;;) {
    const query = { after: all[0]?.time, limit: maxEntries }
    const page = await unwrap(api.GET('/v1/sandboxes/{id}/egress/log', { params: { path: { id }, query }, signal }))
    all = [...page.toReversed(), ...all].slice(0, maxEntries)
    if (page.length < maxEntries) return all
  }
}

/** Returns the rule that would allow a denied entry. The sandbox chooses the name, so it must not pass for a wildcard or a range. */
function ruleFor(entry: Entry, sandbox: Sandbox): string | undefined {
  const host = entry.name || entry.address || ''
  const deniedByRule = entry.verdict === 'denied' && entry.rule
  return deniedByRule && /^[\w.-]+$/.test(host) && !sandbox.egress?.allow?.includes(host) ? host : undefined
}

const details = (entry: Entry) =>
  [
    entry.name && entry.address,
    entry.closed
      ? t.egress.bytes(size(entry.sent_bytes ?? 0), size(entry.received_bytes ?? 0))
      : entry.rule && t.egress.rule(entry.rule),
    entry.reason,
    entry.skipped && t.egress.skipped(entry.skipped),
  ]
    .filter(Boolean)
    .join(', ')

const allow = (sandbox: Sandbox, host: string) =>
  confirmAction({
    title: t.egress.allowTitle(host),
    text: t.egress.allowText,
    verb: t.egress.allow,
    done: t.egress.allowed(host),
    kinds: ['sandboxes'],
    run: () =>
      unwrap(
        api.PATCH('/v1/sandboxes/{id}/egress', {
          params: { path: { id: sandbox.id } },
          body: { allow: [host] },
          ...forProject(sandbox),
        }),
      ),
  })

function Rules({ of }: { of: Schema<'EgressRules'> }) {
  return (
    <div className="below where">
      {(['allow', 'deny', 'inject_hosts'] as const).map(name => {
        const list = of[name]
        return (
          list && (
            <span key={name}>
              <span className="soft">{t.egress.lists[name]}</span> <code>{list.slice(0, maxRules).join(', ')}</code>
              {list.length > maxRules && t.egress.more(list.length - maxRules)}
            </span>
          )
        )
      })}
    </div>
  )
}

/** Shows a sandbox's outbound rules and its egress log. */
export default function Egress({ id, sandbox }: { id: string; sandbox: Sandbox }) {
  const running = sandbox.state === 'running'
  const mayAllow = usePermissions().use && running
  const found = useQuery({
    queryKey: ['egress', id],
    queryFn: ({ signal }) => readLog(id, signal),
    refetchInterval: running ? 2000 : false,
  })
  return (
    <>
      {sandbox.egress && <Rules of={sandbox.egress} />}
      <Load from={found}>
        {all => (
          <Table
            name={t.egress.log}
            rows={all}
            id={item => item.time}
            columns={[
              { name: t.egress.destination, cell: item => [item.name || item.address, item.port].filter(Boolean).join(':') },
              {
                name: t.egress.verdict,
                width: '110px',
                phone: 'side',
                cell: item => (
                  <State is={item.verdict === 'denied' ? 'failed' : 'succeeded'}>
                    {t.egress.verdicts[item.closed ? 'closed' : item.verdict]}
                  </State>
                ),
              },
              { name: t.egress.protocol, width: '90px', cell: item => item.protocol },
              { name: t.egress.details, phone: 'hide', cell: item => <span title={details(item)}>{details(item)}</span> },
              { name: t.egress.time, width: '120px', number: true, cell: item => clock(item.time) },
            ]}
            actions={item => {
              const host = mayAllow && ruleFor(item, sandbox)
              return (
                host && <RowActions to={host} of={[{ name: t.egress.allow, icon: IconCheck, run: () => allow(sandbox, host) }]} />
              )
            }}
            empty={
              <Empty title={t.egress.none} hint={t.egress.noneHint} command={shell`cloister sandbox egress ${id} --follow`} />
            }
          />
        )}
      </Load>
    </>
  )
}
