package container

import (
	"runtime"

	"golang.org/x/sys/unix"
)

// onThread runs fn on an OS thread that exits afterwards, so fn may change its namespaces. Processes that fn starts inherit them.
func onThread(fn func() error) error {
	done := make(chan error, 1)
	go func() {
		runtime.LockOSThread()
		if unix.Gettid() == unix.Getpid() { // the main thread cannot exit, so occupy it and use another
			defer runtime.UnlockOSThread()
			done <- onThread(fn)
			return
		}
		done <- fn()
	}()
	return <-done
}
