import { useDebouncedValue } from '@mantine/hooks'
import { useQuery } from '@tanstack/react-query'
import { api, unwrap } from '../../api/client'
import type { Values } from '../../parts/form'
import { parseNumber, parseSize } from '../../parts/input'
import { t } from '../../text'
import { parsePeople } from './people'

/** Returns the source, the size and the number of seats from the create form. Throws on invalid input. */
export function planOf(values: Values) {
  const [kind = 'template', name = 'base'] = (values.from || 'template base').split(' ')
  const places = parseNumber(values.places ?? '') ?? parsePeople(values.people).length
  if (kind !== 'image') return { template: name, places }
  return { image: name, cpus: parseNumber(values.cpus ?? ''), memory_bytes: parseSize(values.memory ?? ''), places }
}

/** Shows how many of the planned seats fit on the nodes. */
export function Fit({ values }: { values: Values }) {
  const [{ from = '', cpus = '', memory = '', places = '', people = '' }] = useDebouncedValue(values, 400)
  const input = { from, cpus, memory, places, people }
  const { data, error } = useQuery({
    queryKey: ['fit', input],
    queryFn: ({ signal }) => unwrap(api.POST('/v1/workshops/capacity', { body: planOf(input), signal })),
    enabled: !!(places + people).trim(),
    gcTime: 0,
  })
  if (!data) return error && <p className="error small">{error.message}</p>
  return (
    <p className={data.fits < data.places ? 'error small' : 'soft small'} role="status">
      {t.workshops.fits(data.fits, data.places)}
    </p>
  )
}
