package routetable

import (
	"context"
	"errors"
	"fmt"
	"time"

	"connectrpc.com/connect"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	proxyv1 "github.com/cloister-dev/cloister/internal/rpc/gen/proxy/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// Route returns a sandbox's route. On a miss it queries the server, once for all concurrent callers. Errors: ErrNotFound, and
// ErrUnavailable for an unknown ID while no server is reachable or lookups are rate limited.
func (t *Table) Route(ctx context.Context, id types.SandboxID) (types.Route, error) {
	t.mu.RLock()
	r, ok := t.routes[id]
	t.mu.RUnlock()
	if ok {
		return r, nil
	}
	return t.lookup(ctx, id)
}

// waiters are the callers that wait for a change of one sandbox.
type waiters struct {
	n       int
	changed chan struct{} // closed on the next change
}

// Await returns a sandbox's route as soon as it differs from seen. Errors: those of Route, and the context's.
func (t *Table) Await(ctx context.Context, id types.SandboxID, seen types.Route) (types.Route, error) {
	for {
		t.mu.Lock()
		r, ok := t.routes[id]
		if !ok || r.Differs(seen) {
			t.mu.Unlock()
			if !ok {
				return t.lookup(ctx, id)
			}
			return r, nil
		}
		w := t.waiting[id]
		if w == nil {
			w = &waiters{changed: make(chan struct{})}
			t.waiting[id] = w
		}
		w.n++
		t.mu.Unlock()
		select {
		case <-w.changed:
		case <-ctx.Done():
			t.leave(id, w)
			return r, fmt.Errorf("wait for sandbox %s: %w", id, ctx.Err())
		}
	}
}

func (t *Table) leave(id types.SandboxID, w *waiters) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if w.n--; w.n == 0 && t.waiting[id] == w {
		delete(t.waiting, id)
	}
}

// notifyLocked wakes the waiters of a sandbox.
func (t *Table) notifyLocked(id types.SandboxID) {
	if w := t.waiting[id]; w != nil {
		delete(t.waiting, id)
		close(w.changed)
	}
}

// reconnectWindow is how long after losing the server calls are retried. A broken link is usually restored within that time.
const reconnectWindow = 5 * time.Second

// callWithRetry calls the server and retries connection errors within reconnectWindow. call must be idempotent.
func callWithRetry[T any](ctx context.Context, t *Table, call func() (T, error)) (T, error) {
	for failures := 0; ; failures++ {
		pause := retry.Backoff{Min: minPause, Max: reconnectWindow}.After(failures)
		resp, err := call()
		answered := err == nil || connect.IsWireError(err) || connect.CodeOf(err) == connect.CodeUnimplemented // a plain 404 is no wire error
		if answered || t.staleFor()+pause > reconnectWindow || !retry.Wait(ctx, pause) {
			return resp, err
		}
	}
}

// staleFor returns how long the table has been out of contact with the servers.
func (t *Table) staleFor() time.Duration {
	t.mu.RLock()
	defer t.mu.RUnlock()
	if t.staleSince.IsZero() {
		return 0
	}
	return time.Since(t.staleSince)
}

// pendingLookup is a Lookup in flight.
type pendingLookup struct {
	done  chan struct{}
	route types.Route
	err   error
}

// lookup queries the server for a sandbox, or joins a query in flight.
func (t *Table) lookup(ctx context.Context, id types.SandboxID) (types.Route, error) {
	t.mu.Lock()
	if r, ok := t.routes[id]; ok { // another caller's query has finished since the miss
		t.mu.Unlock()
		return r, nil
	}
	q := t.pending[id]
	if q == nil && !t.lookups.Allow() {
		t.mu.Unlock()
		t.metrics.lookups.WithLabelValues("limited").Inc()
		return types.Route{}, errdefs.Unavailablef("sandbox %s is not in the routing table, and lookups of unknown sandboxes are rate limited: try again in a second", id)
	}
	if q == nil {
		q = &pendingLookup{done: make(chan struct{})}
		t.pending[id] = q
		go t.query(context.WithoutCancel(ctx), id, q) // the first caller may leave before the others; CallTimeout limits the query
	}
	t.mu.Unlock()
	select {
	case <-q.done:
		return q.route, q.err
	case <-ctx.Done():
		return types.Route{}, fmt.Errorf("look up sandbox %s: %w", id, ctx.Err())
	}
}

func (t *Table) query(ctx context.Context, id types.SandboxID, q *pendingLookup) {
	ctx, cancel := context.WithTimeout(ctx, t.cfg.CallTimeout)
	defer cancel()
	resp, err := callWithRetry(ctx, t, func() (*proxyv1.LookupResponse, error) {
		return t.server.Lookup(ctx, &proxyv1.LookupRequest{Id: string(id), Ports: true, Tokens: true})
	})
	q.route, q.err = wire.RouteFromWire(resp.GetRoute()), fromServer(ctx, err)
	switch {
	case q.err == nil:
		t.metrics.lookups.WithLabelValues("found").Inc()
	case errors.Is(q.err, errdefs.ErrNotFound):
		t.metrics.lookups.WithLabelValues("not_found").Inc()
	default:
		t.metrics.lookups.WithLabelValues("unavailable").Inc()
	}
	t.mu.Lock()
	delete(t.pending, id)
	if q.err == nil {
		t.learnLocked(q.route)
		if n := resp.GetNode(); n.GetId() != "" && !n.GetGone() {
			t.nodes[types.NodeID(n.GetId())] = wire.NodeRouteFromWire(n)
		}
	}
	t.mu.Unlock()
	close(q.done)
}

// learnLocked stores a route from a response, unless the table has a newer one.
func (t *Table) learnLocked(r types.Route) {
	if known, ok := t.routes[r.ID]; !ok {
		t.unconfirmed[r.ID] = struct{}{}
	} else if known.Generation > r.Generation {
		return
	}
	t.routes[r.ID] = r
	t.notifyLocked(r.ID)
}

// Wake resumes a paused sandbox that has auto-resume enabled, and returns once it runs. Errors: ErrNotFound, ErrConflict if traffic may not
// resume it, ErrExhausted if no node has capacity, ErrUnavailable.
func (t *Table) Wake(ctx context.Context, id types.SandboxID) (types.Route, error) {
	resp, err := callWithRetry(ctx, t, func() (*proxyv1.WakeResponse, error) {
		return t.server.Wake(ctx, &proxyv1.WakeRequest{Id: string(id), Ports: true, Tokens: true})
	})
	if err != nil {
		return types.Route{}, fmt.Errorf("wake sandbox %s: %w", id, fromServer(ctx, err))
	}
	r := wire.RouteFromWire(resp.GetRoute())
	t.mu.Lock()
	defer t.mu.Unlock()
	t.learnLocked(r)
	return r, nil
}

// SandboxBySignature returns the sandbox and the holder that a signed file URL belongs to. s.Of, if set, restricts the search. Errors:
// ErrNotFound, ErrInvalid, ErrExhausted, ErrUnavailable.
func (t *Table) SandboxBySignature(ctx context.Context, s types.SignedURL) (types.SandboxID, types.Holder, error) {
	ctx, cancel := context.WithTimeout(ctx, t.cfg.CallTimeout)
	defer cancel()
	resp, err := t.server.Sign(ctx, &proxyv1.SignRequest{
		Path: s.Path, Operation: s.Operation, User: s.User, Signature: s.Signature, Expiration: s.Expiration, Id: string(s.Of),
	})
	if err != nil {
		return "", "", fmt.Errorf("find sandbox by signature: %w", fromServer(ctx, err))
	}
	id, err := types.ParseSandboxID(resp.GetId())
	return id, types.Holder(resp.GetHolder()), err
}
