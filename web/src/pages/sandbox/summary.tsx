import { Link } from '@tanstack/react-router'
import type { Schema } from '../../api/client'
import { usePermissions } from '../../api/me'
import { useNodeNames } from '../../api/names'
import { RelativeTime } from '../../parts/age'
import { Command, Copied } from '../../parts/copy'
import { cores, gpus, known, shell, size } from '../../parts/format'
import { Facts, Labels, Panel } from '../../parts/page'
import { t } from '../../text'
import { causeOf } from './cause'
import { Engine, isolationOf } from './engine'
import { Ports } from './ports'
import { Failure } from './record'

type Sandbox = Schema<'Sandbox'>

/** Shows a sandbox's details and how to connect to it. */
export function Summary({ sandbox }: { sandbox: Sandbox }) {
  const can = usePermissions()
  const name = useNodeNames()
  const text = t.sandboxes
  const ended = ['failed', 'lost'].includes(sandbox.state)
  return (
    <div className={ended ? 'panels halves' : 'panels'}>
      {ended && <Failure id={sandbox.id} />}
      <Panel title={text.details}>
        <Facts
          of={[
            [text.cause, causeOf(sandbox)],
            [text.reason, sandbox.reason],
            [
              text.processesLost,
              sandbox.loss && (
                <>
                  <RelativeTime at={sandbox.loss.at} />: {sandbox.loss.message}
                </>
              ),
            ],
            [text.template, <TemplateLink key="template" of={sandbox} />],
            [
              text.node,
              can.viewCluster ? (
                <Link key="node" className="link" to={`/nodes/${sandbox.node_id}`}>
                  {name(sandbox.node_id)}
                </Link>
              ) : (
                sandbox.node_id
              ),
            ],
            [text.engine, <Engine key="engine" of={sandbox} />],
            [text.isolation, isolationOf(sandbox)],
            [text.project, sandbox.project],
            [text.started, <RelativeTime key="started" at={sandbox.started_at} />],
            [
              text.pausedSince,
              known(sandbox.paused_at) && (
                <>
                  <RelativeTime at={sandbox.paused_at} />, {size(sandbox.paused_bytes ?? 0)} {text.onDisk}
                </>
              ),
            ],
            [t.parts.deletedIfUnused, known(sandbox.delete_at) && <RelativeTime key="delete" at={sandbox.delete_at} />],
            [text.recoveryPoint, known(sandbox.recovery_point_at) && <RelativeTime key="point" at={sandbox.recovery_point_at} />],
            [
              text.lastRecovery,
              known(sandbox.recovered_at) && (
                <>
                  <RelativeTime at={sandbox.recovered_at} />, {text.recoveredFrom} <RelativeTime at={sandbox.recovered_from} />
                </>
              ),
            ],
            [
              text.expires,
              sandbox.state !== 'paused' && !sandbox.frozen && (
                <>
                  <RelativeTime
                    at={sandbox.end_at}
                    none={sandbox.metadata?.['cloister.dev/workshop'] ? t.workshops.atDeadline : t.parts.never}
                  />
                  {sandbox.idle_timeout && known(sandbox.end_at) ? `, ${text.idle}` : ''}
                </>
              ),
            ],
            [
              text.timeoutAction,
              known(sandbox.end_at) && sandbox.auto_pause && (sandbox.auto_resume ? text.autoResume : text.autoPause),
            ],
            [text.metadata, sandbox.metadata && Object.keys(sandbox.metadata).length > 0 && <Labels of={sandbox.metadata} />],
          ]}
        />
      </Panel>
      <Panel title={text.resources}>
        <Facts
          of={[
            [text.cpu, cores(sandbox.resources.milli_cpu)],
            [text.memory, size(sandbox.resources.memory_bytes)],
            [text.disk, size(sandbox.resources.disk_bytes)],
            [text.gpus, gpus(sandbox.resources)],
            [
              text.volumes,
              sandbox.volumes?.length
                ? sandbox.volumes.map(each => (
                    <div key={each.path}>{`${each.volume}${each.sub_path ? `/${each.sub_path}` : ''} → ${each.path}`}</div>
                  ))
                : undefined,
            ],
            [text.internetAccess, sandbox.allow_internet ? text.internetYes : text.internetNo],
            [text.allowedDestinations, sandbox.egress?.allow?.join(', ')],
            [text.deniedDestinations, sandbox.egress?.deny?.join(', ')],
            [text.address, sandbox.network_address && <Copied text={sandbox.network_address} what={text.address} />],
          ]}
        />
      </Panel>
      {can.use && !ended && <Ports sandbox={sandbox} />}
      <Panel title={text.connect} wide>
        <div className="form">
          <Command text={shell`cloister sandbox shell ${sandbox.id}`} />
          <Command text={shell`cloister sandbox ssh ${sandbox.id}`} />
          <Command text={shell`cloister sandbox exec ${sandbox.id} -- python3 --version`} />
          <Command text={shell`cloister sandbox cp ./data ${sandbox.id}:/home/user/data`} />
        </div>
      </Panel>
    </div>
  )
}

function TemplateLink({ of: sandbox }: { of: Sandbox }) {
  return (
    <Link className="link" to={`/templates/${sandbox.template_id}`}>
      {sandbox.template || t.sandboxes.unnamed}
    </Link>
  )
}
