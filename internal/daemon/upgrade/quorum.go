package upgrade

import (
	"context"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/retry"
)

// AwaitQuorum waits until the cluster keeps its quorum while the server with an ID or name restarts. It calls notify with each new reason
// to wait. Errors: ErrConflict after the timeout.
func AwaitQuorum(ctx context.Context, api *client.Client, server string, timeout time.Duration, notify func(text string)) error {
	for end, last := time.Now().Add(timeout), ""; ; {
		all, err := api.ListServers(ctx)
		if err == nil {
			err = checkQuorum(all, server)
		}
		if err != nil && err.Error() != last {
			last = err.Error()
			notify("waiting: " + last)
		}
		if err == nil || time.Now().After(end) || !retry.Wait(ctx, pollInterval) {
			return err
		}
	}
}

// checkQuorum returns ErrConflict if the other ready voters cannot do without a server.
func checkQuorum(all client.ServerList, server string) error {
	voters, others, unready := 0, 0, []string(nil)
	for _, s := range all.Servers {
		restarts := s.ID == server || s.Name == server
		if s.Role == "learner" && restarts {
			return nil
		}
		if s.Role == "learner" {
			continue
		}
		if voters++; !restarts && s.State == "ready" {
			others++
		} else if !restarts {
			unready = append(unready, s.Name+" is "+s.State)
		}
	}
	if survivesRestart(voters, others) {
		return nil
	}
	return errdefs.Conflictf("its restart would cost the quorum, because %s: see `cloister server ls`", strings.Join(unready, " and "))
}

// survivesRestart reports whether the other ready voters are a majority. With fewer than three voters they never are, and the restart
// interrupts the API like that of a single server.
func survivesRestart(voters, others int) bool { return voters < 3 || others > voters/2 }
