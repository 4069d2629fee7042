import { queryOptions } from '@tanstack/react-query'
import { t } from '../text'
import { ApiError, type Schema } from './client'

export type Seat = Schema<'WorkshopPlace'>

/** Requests a participant's seat. It bypasses the API client, because a 401 here must not redirect to the login page. */
async function requestSeat<T = Seat>(path: string, body?: unknown): Promise<T> {
  let response: Response
  try {
    response = await fetch(`/v1/workshops/${path}`, {
      method: body === undefined ? 'GET' : 'POST',
      body: body === undefined ? undefined : JSON.stringify(body),
      headers: { 'Content-Type': 'application/json' },
    })
  } catch {
    throw new ApiError(t.frame.unreachable, 0)
  }
  const result = await response.json().catch(() => undefined)
  if (!response.ok) throw new ApiError(result?.message ?? response.statusText, response.status)
  return result as T
}

export const seat = (id: string) =>
  queryOptions({
    queryKey: ['place', id],
    queryFn: () => requestSeat(`${encodeURIComponent(id)}/place`),
    enabled: id !== '',
    staleTime: 0,
    refetchInterval: 10_000,
  })

/** Takes a seat or returns to it. Without a token, the browser's cookie identifies the participant. */
export const join = (id: string, token = '', name = '', other = false) =>
  requestSeat(`${encodeURIComponent(id)}/join`, { token, name: name || undefined, other: other || undefined, cookie: true })

export const resetSeat = (id: string) => requestSeat(`${encodeURIComponent(id)}/place/reset`, {})

export const restartSeat = (id: string) => requestSeat(`${encodeURIComponent(id)}/place/restart`, {})

/** Describes the workshop of a link without joining it. */
export const preview = (id: string, token: string) =>
  queryOptions({
    queryKey: ['preview', id, token],
    queryFn: () => requestSeat<Schema<'WorkshopPreview'>>(`${encodeURIComponent(id)}/preview`, { token }),
  })
