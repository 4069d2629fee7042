package builder

import (
	"context"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/recipe"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// minReadyRetry is the first delay between the attempts of a ready command at a boot. It doubles up to readyRetry.
const minReadyRetry = 20 * time.Millisecond

// HasReadyCommand reports whether a boot waits for a ready command. It skips the fixed delay that stands for none. s may be nil.
func HasReadyCommand(s *types.Startup) bool {
	return s != nil && s.Ready != "" && s.Ready != recipe.DefaultReady
}

// RunStartup runs a template's start command in a sandbox that has booted, as its build did, and waits for the ready command until ctx is
// done. dial and token give access to the guest agent. Errors: ErrInvalid if the start command fails before the sandbox is ready.
func RunStartup(ctx context.Context, dial func(context.Context) (net.Conn, error), token string, s *types.Startup) error {
	g := newGuestAgent(dial, token)
	defer g.close()
	discard := func(string, string) {}
	return g.startCommand(ctx, command{text: s.Command, guest: s.Guest}, discard, func(ctx context.Context) error {
		for delay := minReadyRetry; HasReadyCommand(s); delay = min(2*delay, readyRetry) {
			status, err := g.run(ctx, command{text: s.Ready, guest: s.Guest}, discard)
			if err != nil || status == statusOK {
				return err
			}
			if !retry.Wait(ctx, delay) {
				break
			}
		}
		return context.Cause(ctx)
	})
}

// startCommand starts c unless it is empty, calls awaitReady, and then detaches from the command, which keeps running. If the command fails,
// the context of awaitReady is canceled with the reason.
func (g *guestAgent) startCommand(ctx context.Context, c command, out func(level, line string), awaitReady func(context.Context) error) error {
	if c.text == "" {
		return awaitReady(ctx)
	}
	// The command must not have a deadline. The guest agent would kill it at that time, in every sandbox of the template.
	run, stop := context.WithCancelCause(context.WithoutCancel(ctx))
	defer stop(nil)
	defer context.AfterFunc(ctx, func() { stop(context.Cause(ctx)) })()
	wait, failed := context.WithCancelCause(ctx)
	defer failed(nil)
	started, ended := make(chan struct{}), make(chan struct{})
	c.started = sync.OnceFunc(func() { close(started) })
	go func() {
		defer close(ended)
		status, err := g.run(run, c, out)
		switch {
		case run.Err() != nil:
		case err != nil:
			failed(fmt.Errorf("run start command: %w", err))
		case status != statusOK:
			failed(errdefs.Invalidf("failed to run start command '%s': %s", wire.Clip(c.text, 500), status))
		}
	}()
	late := time.AfterFunc(readyTimeout, func() { failed(errdefs.Invalidf("the start command did not start within %v", readyTimeout)) })
	select { // otherwise a template that is ready immediately could be saved before the command starts
	case <-started:
	case <-ended:
	case <-wait.Done():
	}
	late.Stop()
	err := context.Cause(wait)
	if err == nil {
		err = awaitReady(wait)
	}
	stop(nil)
	<-ended
	return err
}
