package routing

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	proxyv1 "github.com/cloister-dev/cloister/internal/rpc/gen/proxy/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

const (
	// minUpdateInterval is the minimum interval between update messages. Changes within it are coalesced.
	minUpdateInterval = 5 * time.Millisecond
	// newRouteDelay lets the response to a create reach the client before the proxies get the route. They look up a route that they lack.
	newRouteDelay = 3 * time.Millisecond
	// keepaliveInterval is the keepalive interval of an idle watch.
	keepaliveInterval = 5 * time.Second
	// snapshotTTL is how long a table snapshot is reused.
	snapshotTTL = time.Second
)

// watchRoutes sends a snapshot, or the changes since the caller's version, and then every change. It returns when ctx is done or send
// fails. A slow caller blocks only itself.
func (rt *Router) watchRoutes(ctx context.Context, req *proxyv1.WatchRequest, send func(*proxyv1.WatchResponse) error) error {
	at := req.GetVersion()
	if req.GetTable() != rt.cluster.Routes.Table {
		at = 0
	}
	for {
		batch, ok := rt.cluster.Routes.Since(at)
		switch {
		case !ok:
			upTo, err := rt.sendSnapshot(send)
			if err != nil {
				return err
			}
			at = upTo
			continue
		case batch.UpTo > at || at == req.GetVersion(): // send at least one message, so that the caller knows it is up to date
			if err := send(rt.deltaOf(batch)); err != nil {
				return err
			}
			at = batch.UpTo
			req = nil
		}
		if err := rt.awaitRoutes(ctx, at, send); err != nil {
			return err
		}
	}
}

// awaitRoutes waits for a change after version, and sends keepalives meanwhile.
func (rt *Router) awaitRoutes(ctx context.Context, version int64, send func(*proxyv1.WatchResponse) error) error {
	pace := time.NewTimer(minUpdateInterval)
	defer pace.Stop()
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-pace.C:
	}
	beat := time.NewTicker(keepaliveInterval)
	defer beat.Stop()
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-rt.cluster.Routes.After(version):
			if rt.onlyCreatedSince(version) {
				retry.Wait(ctx, newRouteDelay)
			}
			return nil
		case <-beat.C:
		}
		if err := send(&proxyv1.WatchResponse{Table: rt.cluster.Routes.Table, Version: version}); err != nil {
			return err
		}
	}
}

// onlyCreatedSince reports whether all changes after version concern sandboxes that have just been created.
func (rt *Router) onlyCreatedSince(version int64) bool {
	batch, ok := rt.cluster.Routes.Since(version)
	return ok && len(batch.Nodes) == 0 && !slices.ContainsFunc(batch.Sandboxes, func(id types.SandboxID) bool {
		box, _ := rt.cluster.Lookup(id)
		return box.State != types.StateRunning || box.Resumes > 0 || time.Since(box.StartedAt).Abs() > time.Second
	})
}

// deltaOf returns the current routes for a batch of changes.
func (rt *Router) deltaOf(b cluster.RouteBatch) *proxyv1.WatchResponse {
	msg := &proxyv1.WatchResponse{Table: rt.cluster.Routes.Table, Version: b.UpTo}
	for _, id := range b.Sandboxes {
		if box, ok := rt.cluster.Lookup(id); ok {
			msg.Routes = append(msg.Routes, wire.RouteToWire(rt.RouteOf(box)))
		} else {
			msg.Routes = append(msg.Routes, &proxyv1.Route{Id: string(id), Gone: true})
		}
	}
	for _, id := range b.Nodes {
		if n, ok := rt.cluster.Routes.NodeFor(id, b.UpTo); ok {
			msg.Nodes = append(msg.Nodes, wire.NodeRouteToWire(n))
		} else {
			msg.Nodes = append(msg.Nodes, &proxyv1.Node{Id: string(id), Gone: true})
		}
	}
	return msg
}

// sendSnapshot sends a snapshot and returns its version.
func (rt *Router) sendSnapshot(send func(*proxyv1.WatchResponse) error) (int64, error) {
	t := rt.snapshots.get(rt)
	for _, part := range t.parts {
		if err := send(part); err != nil {
			return 0, err
		}
	}
	return t.version, nil
}

// tableSnapshot is an immutable snapshot of the routing table.
type tableSnapshot struct {
	parts   []*proxyv1.WatchResponse
	version int64
	made    time.Time
}

// snapshotCache builds one snapshot at a time, and shares it among concurrent callers.
type snapshotCache struct {
	mu   sync.Mutex
	last tableSnapshot
}

func (w *snapshotCache) get(c *Router) tableSnapshot {
	w.mu.Lock()
	defer w.mu.Unlock()
	if time.Since(w.last.made) > snapshotTTL || !c.cluster.Routes.Has(w.last.version) {
		w.last = c.buildSnapshot()
	}
	return w.last
}

// prune releases a stale snapshot.
func (w *snapshotCache) prune() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if time.Since(w.last.made) > snapshotTTL {
		w.last = tableSnapshot{}
	}
}

// buildSnapshot builds a snapshot from the index. It may include concurrent changes, which follow again because their versions are higher.
func (rt *Router) buildSnapshot() tableSnapshot {
	t := tableSnapshot{version: rt.cluster.Routes.Now(), made: time.Now()}
	part := &proxyv1.WatchResponse{Table: rt.cluster.Routes.Table, Snapshot: true}
	for _, n := range rt.cluster.Routes.AllNodes(t.version) {
		part.Nodes = append(part.Nodes, wire.NodeRouteToWire(n))
	}
	add := func(box types.Sandbox) {
		if len(part.GetRoutes()) == cluster.PartLen {
			t.parts = append(t.parts, part)
			part = &proxyv1.WatchResponse{Table: rt.cluster.Routes.Table, Snapshot: true}
		}
		part.Routes = append(part.Routes, wire.RouteToWire(rt.RouteOf(box)))
	}
	for _, box := range rt.cluster.VMs.All() {
		add(box)
	}
	first, _ := cluster.Bounds()
	rt.cluster.Index.Scan(false, first, func(e *cluster.Entry) bool { add(e.Sandbox); return true })
	part.Version = t.version
	t.parts = append(t.parts, part)
	return t
}

// Follower receives route changes from one goroutine at a time. Its methods must not block.
type Follower interface {
	Changed(r types.Route)
	NodeDown(id types.NodeID)
}

// followRoutes sends future changes to f until ctx is done. Rapid changes are coalesced.
func (rt *Router) followRoutes(ctx context.Context, f Follower) {
	at := rt.cluster.Routes.Now()
	for {
		batch, ok := rt.cluster.Routes.Since(at)
		if !ok { // it fell 65,536 changes behind
			batch = cluster.RouteBatch{UpTo: rt.cluster.Routes.Now()}
			first, _ := cluster.Bounds()
			rt.cluster.Index.Scan(false, first, func(e *cluster.Entry) bool { batch.Sandboxes = append(batch.Sandboxes, e.Sandbox.ID); return true })
			for _, box := range rt.cluster.VMs.All() {
				batch.Sandboxes = append(batch.Sandboxes, box.ID)
			}
		}
		at = batch.UpTo
		for _, id := range batch.Sandboxes {
			r := types.Route{ID: id, State: types.StateDeleted}
			if box, known := rt.cluster.Lookup(id); known {
				r = box.Route()
			}
			f.Changed(r)
		}
		for _, id := range batch.Nodes { // after the moves off it
			if n, known := rt.cluster.Routes.Node(id); !known || n.Down {
				f.NodeDown(id)
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-rt.cluster.Routes.After(at):
		}
	}
}
