/** Derives an image name from a file name: strips the extensions and replaces invalid characters. */
export function imageName(file: string): string {
  const plain = file.toLowerCase().replace(/(\.(qcow2|raw|img|iso|ova|vmdk|vdi|vhdx?|gz|xz|bz2|zst|zip))+$/, '')
  return plain.replace(/[^a-z0-9._-]+/g, '-').replace(/^[^a-z0-9]+|[^a-z0-9]+$/g, '')
}
