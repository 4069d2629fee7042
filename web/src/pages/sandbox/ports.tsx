import { Button, NumberInput } from '@mantine/core'
import { IconExternalLink } from '@tabler/icons-react'
import { useQuery } from '@tanstack/react-query'
import { useState } from 'react'
import { api, forProject, type Schema, unwrap } from '../../api/client'
import { status } from '../../api/queries'
import { Panel } from '../../parts/page'
import { t } from '../../text'

/** Limits the number of port links, because a guest can listen on every port. */
const maxLinks = 24

export type ProxyAddress = { proxy_url?: string; domain?: string }

/** Prefers the sandbox's own host name: in the path form, all sandboxes share one origin. */
function portURL(cluster: ProxyAddress | undefined, id: string, port: number | string) {
  const proxy = cluster?.proxy_url ?? ''
  const [, scheme, proxyPort = ''] = /^(https?):\/\/[^/]*?(:\d+)?(?:\/|$)/.exec(proxy) ?? []
  if (!cluster?.domain || !scheme) return `${proxy}/sandbox/${id}/${port}/`
  return `${scheme}://${port}-${id}.${cluster.domain}${cluster.domain.includes(':') ? '' : proxyPort}/`
}

/** Lists the sandbox's open ports as links that open in a new tab. Workshop participants cannot read the status, and pass proxy. */
export function Ports({ sandbox, proxy }: { sandbox: Schema<'Sandbox'>; proxy?: ProxyAddress }) {
  const { id } = sandbox
  const [port, setPort] = useState<number | string>(8000)
  const cluster = useQuery({ ...status, enabled: !proxy }).data ?? proxy
  const running = sandbox.state === 'running'
  const found = useQuery({
    queryKey: ['ports', id],
    queryFn: ({ signal }) =>
      unwrap(api.GET('/v1/sandboxes/{id}/ports', { params: { path: { id } }, signal, ...forProject(sandbox) })),
    enabled: running,
    staleTime: 0,
    refetchInterval: 10_000,
  })
  const listening = running ? found.data : undefined
  const at = (item: number | string) => portURL(cluster, id, item)
  return (
    <Panel title={t.sandboxes.ports}>
      <form
        className="form"
        onSubmit={event => {
          event.preventDefault()
          open(at(port), '_blank', 'noopener,noreferrer')
        }}
      >
        <p className="soft">{listening?.length === 0 ? t.sandboxes.noPorts : t.sandboxes.portsHint}</p>
        {!!listening?.length && (
          <div className="ports">
            {listening.slice(0, maxLinks).map(item => (
              <Button
                key={item}
                component="a"
                variant="default"
                href={at(item)}
                target="_blank"
                rel="noreferrer"
                rightSection={<IconExternalLink size={14} />}
              >
                {item}
              </Button>
            ))}
          </div>
        )}
        <div className="line">
          <NumberInput aria-label={t.sandboxes.port} min={1} max={65535} hideControls value={port} onChange={setPort} />
          <Button type="submit" variant="default">
            {t.sandboxes.open}
          </Button>
        </div>
      </form>
    </Panel>
  )
}
