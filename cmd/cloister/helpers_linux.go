package main

import (
	"os"
	"runtime"

	"github.com/cloister-dev/cloister/internal/engine/gvisor"
	"github.com/cloister-dev/cloister/internal/engine/qemu/vminit"
	"github.com/cloister-dev/cloister/internal/guest"
	"github.com/cloister-dev/cloister/internal/guest/sshd"
	"github.com/cloister-dev/cloister/internal/node/egress"
	"github.com/cloister-dev/cloister/internal/node/overlay"
)

// The engine enters network namespaces on dedicated threads, and treats the main thread's namespace as the host's. No other
// goroutine may ever run on the main thread.
func init() { runtime.LockOSThread() } //nolint:gochecknoinits // must happen before main's goroutine can move

// maybeHelper runs a helper process of the daemon and exits, if this process was started as one.
func maybeHelper() {
	// A build without the embedded sentry and agent acts as both itself. gvisor.Maybe does not return in a sentry.
	gvisor.Maybe()
	if vminit.Called() {
		os.Exit(vminit.Main())
	}
	if guest.Called() {
		os.Exit(guest.Main())
	}
	if sshd.Called() {
		os.Exit(sshd.Main())
	}
	if overlay.IsHelperProcess() {
		os.Exit(overlay.Main())
	}
	if egress.IsHelperProcess() {
		os.Exit(egress.Main())
	}
}
