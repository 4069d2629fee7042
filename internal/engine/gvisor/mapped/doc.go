// Package mapped runs in the sentry. It lets the private memory of a guest's processes stay in the bases of a checkpoint, which many guests map.
//
// gVisor describes each range of a process's pages with a pma. This package points private pmas at a base. In the sentry's memory file,
// such a page stays allocated as a hole, with one reference more than it has users. gVisor therefore counts references as usual, never
// takes the page for a writer's own, and copies it on the first write. See docs/decisions/shared-memory.md.
//
// Lock order: Memory.adopting, Memory.mu or recording.mu, an address space's metadataMu and activeMu, baseSet.mu, the memory file's mutex.
package mapped
