import type { Schema } from '../../api/client'
import { t } from '../../text'

const { verbs, nouns, phrases, sentences, partOf, seat } = t.operations

const noun = (segment: string) => nouns[segment] ?? segment.replace(/s$/, '').replaceAll('-', ' ')

/** Describes an audit record, as in "Opened the console of VM web". names maps the IDs of resources to their names. */
export function sentence({ operation, on, made }: Schema<'AuditRecord'>, names: Map<string, string>): string {
  const [method = '', path = ''] = operation.split(' ')
  const [resource, ...rest] = path.split('/').filter(part => !/^(|v\d|own|orphans|\{.*)$/.test(part))
  const verb = verbs[method]
  if (sentences[operation] || !verb || !resource) return sentences[operation] ?? operation
  const [id = '', ...details] = (on || made || '').split('/')
  const last = path.endsWith('{action}') ? details.pop() : rest.pop()
  const kind = /^vm[a-z0-9]{18}$/.test(id) && resource === 'sandboxes' ? 'vms' : resource // VMs share the routes of the guest agent
  const subject = `${noun(kind)} ${names.get(id) ?? id} ${details.length > 0 ? `(${details.join('/')})` : ''}`.trim()
  if (!last) return `${verb} ${subject}`
  const phrase = phrases[`${method} ${last}`] ?? phrases[last]
  if (!phrase) return `${verb} ${partOf(noun(last), subject)}`
  return `${phrase} ${resource === 'workshops' && rest.length > 0 ? partOf(seat, subject) : subject}`
}
