import createClient from 'openapi-fetch'
import { t } from '../text'
import { fetchEarly } from './early'
import { project } from './project'
import type { components, paths } from './schema'

type Schemas = components['schemas']
export type Schema<Name extends keyof Schemas> = Schemas[Name]

const projectHeader = 'X-Cloister-Project'

export const api = createClient<paths>({ baseUrl: location.origin, fetch: fetchEarly })

let changedProject = ''

/** Returns the project of the most recent request other than a GET. */
export const lastChangedProject = () => changedProject

api.use({
  onRequest({ request }) {
    const chosen = project()
    if (chosen && !request.headers.has(projectHeader)) request.headers.set(projectHeader, chosen)
    if (request.method !== 'GET') changedProject = request.headers.get(projectHeader) ?? ''
    return request
  },
})

/** Returns request options that target the resource's own project instead of the selected one. */
export function forProject(resource: { project?: string }): { headers?: Record<string, string> } {
  return resource.project ? { headers: { [projectHeader]: resource.project } } : {}
}

/** Builds a URL with the project in the query, for requests that cannot set headers, such as WebSockets and downloads. */
export function apiUrl(path: string, query: Record<string, string | string[] | number | undefined> = {}): string {
  const all = Object.entries({ project: project() || undefined, ...query })
    .flatMap(([name, values]) => [values].flat().map(value => [name, value] as const))
    .filter(([, value]) => value !== undefined && value !== '')
  const text = new URLSearchParams(all.map(([name, value]) => [name, String(value)])).toString()
  return text ? `${path}?${text}` : path
}

/** A failed API request, with the server's error message. Status 0 means that there was no response. */
export class ApiError extends Error {
  constructor(
    message: string,
    readonly status: number,
    readonly code = '',
  ) {
    super(message)
  }
}

/** Reports whether an error is temporary: the server is unreachable, starting or overloaded. */
export const isTransient = (err: unknown) =>
  err instanceof ApiError && (err.status === 0 || (err.status >= 502 && err.status <= 504))

/** Returns the delay before the next retry, in milliseconds. */
export const backoff = (count: number) => Math.min(5000, 500 * 1.6 ** count)

type Result<T> = { data?: T; error?: unknown; response: Response }

/** Like unwrap, but also returns the response so that the caller can read its headers. */
export async function unwrapResponse<T>(pending: Promise<Result<T>>): Promise<{ data: T; response: Response }> {
  let result: Result<T>
  try {
    result = await pending
  } catch (err) {
    if (err instanceof DOMException && err.name === 'AbortError') throw err
    throw new ApiError(t.frame.unreachable, 0)
  }
  if (!result.response.ok) throw toApiError(result.error, result.response)
  return { data: result.data as T, response: result.response }
}

/** Returns the response body. Throws ApiError. */
export async function unwrap<T>(pending: Promise<Result<T>>): Promise<T> {
  return (await unwrapResponse(pending)).data
}

function toApiError(body: unknown, response: { status: number; statusText: string }): ApiError {
  const errorBody = body as Partial<Schema<'Error'>> | null | undefined
  if (response.status === 401) sessionExpired()
  return new ApiError(errorBody?.message ?? `${response.status} ${response.statusText}`, response.status, errorBody?.error_code)
}

/** Sends a request that the generated client cannot, such as one with a binary body. Throws ApiError. */
export async function fetchRaw(path: string, init?: RequestInit): Promise<Response> {
  let response: Response
  try {
    response = await fetch(path, init)
  } catch (err) {
    if (err instanceof DOMException && err.name === 'AbortError') throw err
    throw new ApiError(t.frame.unreachable, 0)
  }
  if (!response.ok) throw toApiError(await response.json().catch(() => undefined), response)
  return response
}

/** Uploads a blob with XMLHttpRequest, because fetch reports no upload progress. Returns the JSON response, if any. Throws ApiError. */
export const put = (path: string, body: Blob, signal: AbortSignal, onProgress: (part: number) => void) =>
  new Promise<unknown>((done, fail) => {
    const request = new XMLHttpRequest()
    request.open('PUT', path)
    request.responseType = 'json'
    request.setRequestHeader('Content-Type', 'application/octet-stream')
    request.upload.onprogress = event => onProgress(event.loaded / (event.total || 1))
    request.onload = () => {
      if (request.status < 300) return done(request.response)
      fail(toApiError(request.response, request))
    }
    request.onerror = () => fail(new ApiError(t.frame.unreachable, 0))
    request.onabort = () => fail(new DOMException('', 'AbortError'))
    signal.addEventListener('abort', () => request.abort())
    request.send(body)
  })

let sessionExpired = () => {}

/** Sets the function that is called after a 401 response. */
export function onSessionExpired(handler: () => void) {
  sessionExpired = handler
}
