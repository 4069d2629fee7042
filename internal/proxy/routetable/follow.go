package routetable

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	proxyv1 "github.com/cloister-dev/cloister/internal/rpc/gen/proxy/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

const (
	// minPause and maxPause limit the backoff between watch attempts.
	minPause = 50 * time.Millisecond
	maxPause = 2 * time.Second
	// maxSilence is the heartbeat timeout. A server sends a message at least every 5 s.
	maxSilence = 20 * time.Second
)

var errSilent = errors.New("timed out waiting for a heartbeat from the server")

// follow watches the server, reconnecting as necessary, until ctx is canceled.
func (t *Table) follow(ctx context.Context, tr traffic) {
	backoff := retry.Backoff{Min: minPause, Max: maxPause, Jitter: true}
	for failures := 0; ctx.Err() == nil; failures++ {
		received, err := t.watch(ctx, tr)
		if ctx.Err() != nil {
			return
		}
		t.markStale(ctx, err)
		if received {
			failures = 0
		}
		retry.Wait(ctx, backoff.After(failures))
	}
}

// markStale records that the watch has failed. The table retains its routes.
func (t *Table) markStale(ctx context.Context, err error) {
	t.mu.Lock()
	first := t.staleSince.IsZero()
	if first {
		t.staleSince = time.Now()
	}
	t.mu.Unlock()
	t.metrics.broken.Inc()
	if first {
		t.log.LogAttrs(ctx, slog.LevelWarn, "routing table watch interrupted", slog.Any("err", err))
	}
}

// watch applies the messages of one stream until it fails. received reports whether there were any.
func (t *Table) watch(ctx context.Context, tr traffic) (received bool, err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	silence := time.AfterFunc(maxSilence, func() { cancel(errSilent) })
	defer silence.Stop()
	t.mu.RLock()
	req := &proxyv1.WatchRequest{Table: t.name, Version: t.version, Ports: true, Tokens: true}
	t.mu.RUnlock()
	stream, err := t.server.Watch(ctx, req)
	if err != nil {
		return false, fmt.Errorf("watch routes: %w", fromServer(ctx, err))
	}
	defer func() { _ = stream.Close() }() // the stream has finished, or ctx cancels it
	var whole *snapshot
	for stream.Receive() {
		silence.Reset(maxSilence)
		received = true
		whole = t.take(ctx, tr, stream.Msg(), whole)
	}
	if cause := context.Cause(ctx); cause != nil {
		return received, cause
	}
	return received, fmt.Errorf("watch routes: %w", fromServer(ctx, stream.Err()))
}

// snapshot tracks the entries received so far in a multi-message snapshot. All others are deleted when it is complete.
type snapshot struct {
	routes map[types.SandboxID]struct{}
	nodes  map[types.NodeID]struct{}
}

// take applies one message and notifies the proxy of the changes. It returns the snapshot in progress, or nil.
func (t *Table) take(ctx context.Context, tr traffic, msg *proxyv1.WatchResponse, w *snapshot) *snapshot {
	if msg.GetSnapshot() && w == nil {
		w = &snapshot{routes: make(map[types.SandboxID]struct{}), nodes: make(map[types.NodeID]struct{})}
	}
	changed, down := t.apply(ctx, msg, w)
	t.metrics.changes.Add(float64(len(msg.GetRoutes())))
	pausing := false
	for _, r := range changed {
		tr.Changed(r)
		pausing = pausing || r.State == types.StatePausing
	}
	for _, id := range down { // after the moves off it
		tr.NodeDown(id)
	}
	if pausing && msg.GetVersion() > 0 {
		t.prompted()
	}
	if msg.GetVersion() > 0 {
		return nil
	}
	return w
}

// apply applies one message. It returns the changed routes and the nodes that went down.
func (t *Table) apply(ctx context.Context, msg *proxyv1.WatchResponse, w *snapshot) (changed []types.Route, down []types.NodeID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, n := range msg.GetNodes() {
		if t.putNodeLocked(n, w) {
			down = append(down, types.NodeID(n.GetId()))
		}
	}
	for _, one := range msg.GetRoutes() {
		if r, updated := t.putRouteLocked(one, w); updated {
			changed = append(changed, r)
		}
	}
	if msg.GetVersion() <= 0 {
		return changed, down
	}
	changed = append(changed, t.dropKeptLocked()...)
	if w != nil {
		changed = append(changed, t.dropUnnamedLocked(w)...)
		t.metrics.snapshots.Inc()
	}
	if !t.staleSince.IsZero() {
		t.log.LogAttrs(ctx, slog.LevelInfo, "routing table synced", slog.Int("sandboxes", len(t.routes)), slog.Bool("whole", w != nil))
	}
	t.name, t.version, t.synced, t.staleSince = msg.GetTable(), msg.GetVersion(), true, time.Time{}
	close(t.advanced)
	t.advanced = make(chan struct{})
	return changed, down
}

// putNodeLocked updates a node and reports whether it has just become unreachable.
func (t *Table) putNodeLocked(n *proxyv1.Node, w *snapshot) bool {
	id := types.NodeID(n.GetId())
	known, had := t.nodes[id]
	if n.GetGone() {
		delete(t.nodes, id)
		return had && !known.Down
	}
	if w != nil {
		w.nodes[id] = struct{}{}
	}
	t.nodes[id] = wire.NodeRouteFromWire(n)
	return n.GetDown() && (!had || !known.Down)
}

func (t *Table) putRouteLocked(one *proxyv1.Route, w *snapshot) (r types.Route, updated bool) {
	r = wire.RouteFromWire(one)
	delete(t.retained, r.ID)
	delete(t.unconfirmed, r.ID)
	if one.GetGone() {
		_, had := t.routes[r.ID]
		delete(t.routes, r.ID)
		t.notifyLocked(r.ID)
		return gone(r.ID), had
	}
	if w != nil {
		w.routes[r.ID] = struct{}{}
	}
	known := t.routes[r.ID]
	if r == known {
		return r, false
	}
	t.routes[r.ID] = r
	t.notifyLocked(r.ID)
	return r, true
}

// dropKeptLocked deletes the retained routes of nodes that have since reported their sandboxes or left the cluster, and returns them.
func (t *Table) dropKeptLocked() []types.Route {
	var dropped []types.Route
	for id := range t.retained {
		if n, ok := t.nodes[t.routes[id].Node]; ok && n.Unheard {
			continue
		}
		dropped = t.dropLocked(dropped, id)
	}
	return dropped
}

// dropUnnamedLocked deletes the entries missing from a complete snapshot, and returns the deleted routes. It retains the routes of nodes
// that have not reported to the server yet.
func (t *Table) dropUnnamedLocked(w *snapshot) []types.Route {
	var dropped []types.Route
	for id := range t.nodes {
		if _, named := w.nodes[id]; !named {
			delete(t.nodes, id)
		}
	}
	for id, r := range t.routes {
		if _, named := w.routes[id]; named {
			continue
		}
		if t.nodes[r.Node].Unheard {
			t.retained[id] = struct{}{}
			continue
		}
		dropped = t.dropLocked(dropped, id)
	}
	return dropped
}

// dropLocked deletes a route that the server's table lacks, and appends it to dropped unless it is unconfirmed. Such a sandbox may have
// been created after the snapshot, so its open requests continue, and the next one looks it up again.
func (t *Table) dropLocked(dropped []types.Route, id types.SandboxID) []types.Route {
	if _, ok := t.unconfirmed[id]; !ok {
		dropped = append(dropped, gone(id))
	}
	delete(t.routes, id)
	delete(t.retained, id)
	delete(t.unconfirmed, id)
	t.notifyLocked(id)
	return dropped
}

// gone returns the route of a sandbox that is no longer known.
func gone(id types.SandboxID) types.Route { return types.Route{ID: id, State: types.StateDeleted} }
