// Command cloister runs untrusted code in sandboxes on your own hosts. One binary contains the server, node, proxy and CLI.
package main

import (
	"context"
	"os"
	"os/signal"
	"runtime"
	"syscall"
	"time"

	"github.com/cloister-dev/cloister/internal/cli"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/engine/gvisor"
	"github.com/cloister-dev/cloister/internal/engine/qemu/vminit"
	"github.com/cloister-dev/cloister/internal/guest"
	"github.com/cloister-dev/cloister/internal/node/egress"
	"github.com/cloister-dev/cloister/internal/node/overlay"
)

// The engine enters network namespaces on dedicated threads, and treats the main thread's namespace as the host's. No other
// goroutine may ever run on the main thread.
func init() { runtime.LockOSThread() } //nolint:gochecknoinits // must happen before main's goroutine can move

func main() {
	// A build without the embedded sentry and agent acts as both itself. gvisor.Maybe does not return in a sentry.
	gvisor.Maybe()
	if vminit.Called() {
		os.Exit(vminit.Main())
	}
	if guest.Called() {
		os.Exit(guest.Main())
	}
	if overlay.IsHelperProcess() {
		os.Exit(overlay.Main())
	}
	if egress.IsFilterProcess() {
		os.Exit(egress.Main())
	}
	args := command.Arguments()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	// A second signal kills the process, except in the first second: timeout(1) signals both the command and its process group.
	context.AfterFunc(ctx, func() { time.AfterFunc(time.Second, stop) })
	code := make(chan int)
	go func() { code <- cli.Main(ctx, args, os.Stdin, os.Stdout, os.Stderr) }()
	c := <-code
	stop()
	os.Exit(c)
}
