import { fetchRaw } from '../api/client'

/** Downloads a text as a file. */
export const saveText = (name: string, text: string) => saveBlob(name, new Blob([text], { type: 'text/plain' }))

function saveBlob(name: string, blob: Blob) {
  const url = URL.createObjectURL(blob)
  saveURL(url, name)
  setTimeout(() => URL.revokeObjectURL(url), 60_000) // the download has started by then
}

/** Starts a download that the browser streams to disk. */
export function saveURL(url: string, name = '') {
  const link = document.createElement('a')
  link.href = url
  link.download = name
  link.click()
}

const maxBuffered = 256 * 2 ** 20

/**
 * Like saveURL, but throws the server's error, which a browser's own download hides from the page.
 * A response that is too large for memory is requested again with saveURL.
 */
export async function fetchAndSave(url: string, name: string, signal?: AbortSignal) {
  const reader = (await fetchRaw(url, { signal })).body?.getReader()
  const chunks: BlobPart[] = []
  for (let size = 0; size <= maxBuffered;) {
    const chunk = (await reader?.read())?.value
    if (!chunk) return saveBlob(name, new Blob(chunks, { type: 'application/octet-stream' }))
    chunks.push(chunk)
    size += chunk.length
  }
  await reader?.cancel()
  saveURL(url, name)
}
