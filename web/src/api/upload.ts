import { t } from '../text'
import { ApiError, api, apiUrl, put, unwrap } from './client'

/** The number of bytes per upload request. */
const part = 16 << 20

/** The limit on consecutive failures, and the maximum retry delay in milliseconds. */
const maxFailures = 20
const maxRetryDelay = 5000

/** Statuses to retry: the server is unreachable, busy, or still writing a chunk from a dropped connection. */
const retryStatuses = [0, 409, 429, 500, 502, 503, 504]

/** Computes the SHA-256 that identifies an upload. The CLI uses the same ID, so neither uploads a file twice. */
function hashOf(file: File, signal: AbortSignal, onProgress: (part: number) => void): Promise<string> {
  const worker = new Worker(new URL('./hash.worker.ts', import.meta.url), { type: 'module' })
  return new Promise<string>((done, fail) => {
    signal.addEventListener('abort', () => fail(signal.reason))
    worker.onmessage = ({ data }: MessageEvent<number | string>) => (typeof data === 'string' ? done(data) : onProgress(data))
    worker.onerror = () => fail(new ApiError(t.images.unreadable(file.name), 0))
    worker.postMessage(file)
  }).finally(() => worker.terminate())
}

/** Reports the progress of each phase, from 0 to 1: first hashing (read), then uploading (send). */
export type OnProgress = (what: 'read' | 'send', part: number) => void

/** Uploads a file to temporary storage on the server and returns its hash. Resumes a partial upload and retries transient errors. */
export async function upload(file: File, signal: AbortSignal, onProgress: OnProgress): Promise<string> {
  if (file.size === 0) throw new ApiError(t.images.emptyFile(file.name), 0)
  const hash = await hashOf(file, signal, done => onProgress('read', done))
  const params = { path: { hash } }
  for (let failures = 0; ;) {
    try {
      let { bytes, complete } = await unwrap(api.GET('/v1/files/{hash}', { params, signal }))
      while (!complete) {
        signal.throwIfAborted()
        const at = bytes
        const end = Math.min(file.size, at + part)
        onProgress('send', at / file.size)
        const to = apiUrl(`/v1/files/${hash}`, { offset: at, complete: end === file.size ? 'true' : undefined })
        const result = await put(to, file.slice(at, end), signal, done =>
          onProgress('send', (at + done * (end - at)) / file.size),
        )
        ;({ bytes, complete } = result as { bytes: number; complete: boolean })
        failures = 0
      }
      return hash
    } catch (err) {
      const retryable = err instanceof ApiError && retryStatuses.includes(err.status)
      if (signal.aborted || !retryable || ++failures === maxFailures) throw err
      await new Promise(done => setTimeout(done, Math.min(maxRetryDelay, failures * 300)))
      signal.throwIfAborted()
    }
  }
}
