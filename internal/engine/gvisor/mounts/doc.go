// Package mounts serves host directories to gVisor guests.
//
// It contains the mount server, a process that runs gVisor's file server for one sandbox. It also contains the sentry's side of what
// gVisor's protocol lacks: host file locks, reliable flushes, and inotify events for outside changes.
//
// # Mount server
//
// The server's root contains only the directories that it serves. It has gVisor's seccomp filter, and the five capabilities needed to
// manage files of any owner. It exits when the sentry disconnects or its cgroup is deleted, and does not depend on its parent. Only
// prestarted servers that have no directories yet exit with their parent.
//
// While a guest with file locks is paused, a holder process retains them.
package mounts
