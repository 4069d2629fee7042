// Package workingset lets a guest tell the sentry which memory a process will write after a restore. See docs/decisions/shared-memory.md.
package workingset

import "golang.org/x/sys/unix"

// Option is the sentry's option of prctl(2). A PID as its argument starts a recording, and 0 stops it. Only root may use it.
const Option = 0x434c5753

// Record runs f, and records the pages that a process writes meanwhile. If the kernel rejects that, Record only runs f.
func Record(pid int, f func()) {
	if unix.Prctl(Option, uintptr(pid), 0, 0, 0) == nil {
		defer func() { _ = unix.Prctl(Option, 0, 0, 0, 0) }() // the result is only a hint
	}
	f()
}
