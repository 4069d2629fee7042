package daemon

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/rpc/leader"
)

const (
	// eraInterval is how often a server checks whether another one was recovered or restored.
	eraInterval = time.Second
	// eraTimeout limits one check. A server that has just started does not lead before its first check.
	eraTimeout = 2 * time.Second
)

// watchEra stops this server for good once another one has a later era. The servers that `server recover` has dropped still have a
// majority of the old members, and would otherwise continue as a second cluster. It returns nil when ctx is done.
func (g *groupRole) watchEra(ctx context.Context) error {
	checked := sync.OnceFunc(func() { close(g.eraChecked) })
	for again := true; again; again = sleepUntil(ctx, time.Now().Add(eraInterval)) {
		era, eraErr := g.peer.Local.Era(ctx)
		all, err := g.peer.Local.Servers(ctx)
		if eraErr != nil || err != nil {
			continue // peer.Run reports a store that has stopped
		}
		if name, found := g.findLaterEra(ctx, all, era); found {
			return explainRemoval(g.peer.MarkSuperseded(name))
		}
		checked()
	}
	return nil
}

// findLaterEra queries the other servers concurrently, and returns the name of one whose era is higher.
func (g *groupRole) findLaterEra(ctx context.Context, all []types.Server, era int64) (name string, found bool) {
	ctx, cancel := context.WithTimeout(ctx, eraTimeout)
	defer cancel()
	later := make(chan string, len(all))
	var queries sync.WaitGroup
	for i := range all {
		if s := &all[i]; s.ID != g.peer.File.ID {
			queries.Go(func() {
				if term, err := leader.QueryTerm(ctx, s.Address, g.identity.ClientTLS(types.Member{Role: types.RoleServer})); err == nil && term.Era > era {
					later <- s.Name
					cancel()
				}
			})
		}
	}
	queries.Wait()
	close(later)
	name, found = <-later
	return name, found
}

// awaitEraCheck waits for the first round of watchEra.
func (g *groupRole) awaitEraCheck(ctx context.Context) error {
	select {
	case <-g.eraChecked:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("check for a recovered server: %w", ctx.Err())
	}
}
