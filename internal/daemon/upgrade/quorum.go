package upgrade

import (
	"context"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/retry"
)

// AwaitQuorum waits until the cluster keeps its quorum while the server with an ID or name restarts. Errors: ErrConflict after the timeout.
func AwaitQuorum(ctx context.Context, api *client.Client, server string, timeout time.Duration) error {
	for end := time.Now().Add(timeout); ; {
		all, err := api.ListServers(ctx)
		if err == nil {
			err = checkQuorum(all, server)
		}
		if err == nil || time.Now().After(end) || !retry.Wait(ctx, pollInterval) {
			return err
		}
	}
}

// checkQuorum returns ErrConflict if the other ready voters are no majority. With fewer than three voters they never are, and the restart
// interrupts the API like that of a single server.
func checkQuorum(all client.ServerList, server string) error {
	voters, others := 0, 0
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
		}
	}
	if voters < 3 || others > voters/2 {
		return nil
	}
	return errdefs.Conflictf("its restart would cost the quorum, because only %d of the other %d voters are ready: start or remove the others; see `cloister server ls`", others, voters-1)
}
