package upgrade

import (
	"context"
	"fmt"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/retry"
)

// commandsPoll is how often a wait counts the open commands.
const commandsPoll = 200 * time.Millisecond

// OpenCommands describes a number of commands that SDKs run through a host's proxy.
func OpenCommands(n int) string {
	if n == 1 {
		return "1 open SDK command"
	}
	return fmt.Sprintf("%d open SDK commands", n)
}

// AwaitCommands waits until no SDK has a command open through the local daemon's proxy. Without a timeout it only reports them.
// Errors: ErrConflict if some are still open.
func AwaitCommands(ctx context.Context, dataDir string, timeout time.Duration, notify func(string)) error {
	return localAgent(dataDir).awaitCommands(ctx, timeout, notify)
}

func (e endpoint) awaitCommands(ctx context.Context, timeout time.Duration, notify func(string)) error {
	deadline := time.Now().Add(timeout)
	for first := true; ; first = false {
		st, err := e.status(ctx)
		open := st.Host.Commands
		switch {
		case timeout <= 0:
			if open != nil && *open > 0 {
				notify("warning: disconnecting " + OpenCommands(*open) + "; --wait-commands lets commands finish first")
			}
			return nil
		case err != nil:
			return fmt.Errorf("count the open commands: %w", err)
		case open == nil:
			notify("warning: a daemon before 0.5 does not count its open commands, so there is no wait")
			return nil
		case *open == 0:
			return nil
		case time.Now().After(deadline):
			return errdefs.Conflictf("the daemon still has %s after %s, and keeps running: try again, or omit --wait-commands", OpenCommands(*open), timeout)
		case first:
			notify(fmt.Sprintf("waiting up to %s for %s", timeout, OpenCommands(*open)))
		}
		if !retry.Wait(ctx, commandsPoll) {
			return ctx.Err()
		}
	}
}
