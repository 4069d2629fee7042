package proxy

import (
	"cmp"
	"context"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// tokenSeries returns a value that changes when a sandbox's tokens are rotated.
func tokenSeries(r *types.Route) types.TokenSum { return cmp.Or(r.Access, r.Traffic) }

// cutRotated aborts the open requests whose tokens have been rotated. It reports whether any request with a token was open.
func (hs *holders) cutRotated() bool {
	ctx, cancel := context.WithTimeout(context.Background(), checkTimeout)
	defer cancel()
	open := hs.guests.openSeries() // before the routes, so that no request is newer than its route
	for id, requests := range open {
		route, err := hs.router.Route(ctx, id)
		current := tokenSeries(&route)
		if err != nil || route.State != types.StateRunning || current == "" {
			continue
		}
		for r, series := range requests {
			if series != current {
				r.cut(errRevoked)
			}
		}
	}
	return len(open) > 0
}

// openSeries returns the open requests that a token has admitted, by sandbox.
func (g *guests) openSeries() map[types.SandboxID]map[openRequest]types.TokenSum {
	all := make(map[types.SandboxID]map[openRequest]types.TokenSum)
	g.mu.Lock()
	defer g.mu.Unlock()
	for id, gu := range g.byID {
		for r, of := range gu.open {
			if of.series == "" {
				continue
			}
			if all[id] == nil {
				all[id] = make(map[openRequest]types.TokenSum)
			}
			all[id][r] = of.series
		}
	}
	return all
}
