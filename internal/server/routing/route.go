package routing

import (
	"context"
	"fmt"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// Route returns a sandbox's route. The route of a recently ended sandbox has the reason.
// Errors: ErrNotFound, ErrUnavailable.
func (rt *Router) Route(ctx context.Context, id types.SandboxID) (types.Route, error) {
	box, err := rt.cluster.Locate(ctx, id)
	if err != nil {
		return types.Route{}, err
	}
	return rt.RouteOf(box), nil
}

// RouteOf returns the route of a sandbox, with its token hashes.
func (rt *Router) RouteOf(box types.Sandbox) types.Route {
	r := box.Route()
	r.SetTokenSums(rt.tokenSecret(&box))
	if rt.exchangesTokens(&box) {
		r.Agent = rt.AgentToken(box)
	}
	return r
}

// Await waits until a sandbox's route differs from seen, and returns it. Errors: those of Route, and that of ctx.
func (rt *Router) Await(ctx context.Context, id types.SandboxID, seen types.Route) (types.Route, error) {
	for {
		w := rt.cluster.Routes.Await(id)
		r, err := rt.Route(ctx, id)
		if err != nil || r.Differs(seen) {
			rt.cluster.Routes.Leave(id, w)
			return r, err
		}
		select {
		case <-w.Changed:
		case <-ctx.Done():
			rt.cluster.Routes.Leave(id, w)
			return r, fmt.Errorf("wait for sandbox %s: %w", id, ctx.Err())
		}
	}
}
