// Package gvisor runs guests on gVisor. gVisor is linked in as a library, so it needs no KVM, runsc binary or container daemon.
//
// The package owns the sentry processes, their cgroups and their runtime files below Config.Root. It knows nothing about networking except
// the path of a namespace, and stores only what it needs to adopt and clean up a guest.
//
// # Processes
//
// A guest is one process tree: the sentry, which is PID 1 of its own PID namespace, and stub processes for the guest's address spaces. The
// sentry is a binary of its own, or else this one. Maybe must therefore be the first call in main, and in every TestMain whose tests use the
// engine. This package is the daemon's side: sentrymain is the sentry's, and sentryproto has what they share.
//
// A small launcher process starts the sentries (launcher.go), some of them ahead of time (prestart.go). The root file system needs no gofer:
// it is an EROFS image that the sentry reads itself. The guest's writes go to an unnamed file in Spec.ScratchDir, which disappears with the
// last process.
//
// A memory checkpoint from another gVisor version runs in that version's sentry (version.go). Messages to a sentry and to its launcher must
// therefore stay compatible with earlier releases: add fields and calls, but change none.
//
// # Pitfalls
//
//   - gVisor saves the network namespace of the main thread and later restores it on other threads. Never
//     change the main thread's namespace: lock the main goroutine to its thread in an init function and do all work
//     elsewhere. A TestMain does the same.
//   - The sentry does not run when built with the race detector: tests under -race set Config.ExePath to a plain build.
//   - gVisor's log target is global to the process; New sets it.
//
// # Files
//
// Each guest has a directory below Config.Root, see engine.Registry. If it has no record, the guest's start was interrupted. The guest's
// processes are then found through its cgroup or by their command line. The traces of failed sentries outlive their guests, in crashDir.
//
// # Concurrency
//
// An Engine is safe for concurrent use under the rules of package engine. Only two kinds of goroutines outlive a call: one waits for the
// launcher, and others retry to restore a memory limit. guest.mu guards a guest's exit state. prestartPool.mu guards the prestarted sentries,
// and launcher.mu the launcher's socket. No other lock is taken under these two.
package gvisor
