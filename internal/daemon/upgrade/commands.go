package upgrade

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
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

const deferStopPath = "/daemon/defer-stop"

// DeferStop makes the local daemon's next stop wait for open commands, for at most timeout from now. It covers those that start after
// AwaitCommands has returned. It reports whether the daemon has accepted, which one before 0.6 does not.
func DeferStop(ctx context.Context, dataDir string, timeout time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	return local(dataDir, deferStopPath).call(ctx, http.MethodPost, url.Values{"timeout": {timeout.String()}}, nil, &struct{}{}) == nil
}

// HandleDeferStop passes the deadline of DeferStop to set. Only root may reach mux.
func HandleDeferStop(mux *http.ServeMux, set func(deadline *time.Time)) {
	mux.HandleFunc("POST "+deferStopPath, func(w http.ResponseWriter, r *http.Request) {
		timeout, err := time.ParseDuration(r.URL.Query().Get("timeout"))
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		set(new(time.Now().Add(timeout)))
		_, _ = w.Write([]byte("{}")) // the client may have disconnected
	})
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
