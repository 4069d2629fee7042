package cluster

import (
	"crypto/rand"
	"sync"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// ringLen is the number of route changes that the log retains. A follower that is further behind gets the full table.
const ringLen = 1 << 16

// routeChange identifies the sandbox or node that changed. The current value is in the index or in RouteLog.nodes.
type routeChange struct {
	id   types.SandboxID
	node types.NodeID
}

// RouteLog numbers route changes. It retains the last ringLen changes and no per-follower state, so a slow follower cannot block it or make
// it grow. A nil log discards changes.
//
// RouteLog.mu comes after the mutexes of the index and the node table in the lock order.
type RouteLog struct {
	// Table identifies this log. Versions from another log are meaningless here.
	Table string

	mu sync.Mutex
	// version is the number of the newest change; change v is ring[v%ringLen].
	version int64
	ring    []routeChange
	nodes   map[types.NodeID]types.NodeRoute
	// reportedAt has, for each node, the version from which the log includes its sandboxes.
	reportedAt map[types.NodeID]int64
	wake       chan struct{} // closed by the next change; nil if there are no waiters
	waiting    map[types.SandboxID]*routeWaiters
}

// routeWaiters are the callers that wait for a change to one sandbox.
type routeWaiters struct {
	n       int
	Changed chan struct{} // closed on the next change
}

func newRouteLog() *RouteLog {
	return &RouteLog{
		Table: rand.Text(), version: 1, ring: make([]routeChange, ringLen),
		nodes: make(map[types.NodeID]types.NodeRoute), reportedAt: make(map[types.NodeID]int64), waiting: make(map[types.SandboxID]*routeWaiters),
	}
}

// changed logs an index update if it changes the sandbox's route. old is nil for a new sandbox.
func (l *RouteLog) changed(old, now *Entry) {
	if l == nil || old != nil && old.Sandbox.Route() == now.Sandbox.Route() {
		return
	}
	l.sandboxChanged(now.Sandbox.ID)
}

// sandboxChanged logs that a sandbox's route changed or was removed.
func (l *RouteLog) sandboxChanged(id types.SandboxID) {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.appendLocked(routeChange{id: id})
	if w := l.waiting[id]; w != nil {
		delete(l.waiting, id)
		close(w.Changed)
	}
}

// TokensChanged makes the proxies fetch the route of a sandbox whose tokens were rotated.
func (l *RouteLog) TokensChanged(id types.SandboxID) { l.sandboxChanged(id) }

// setNode updates the route of a node.
func (l *RouteLog) setNode(n types.NodeRoute) {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	known, ok := l.nodes[n.ID]
	if ok && known == n {
		return
	}
	l.nodes[n.ID] = n
	l.appendLocked(routeChange{node: n.ID})
	if !n.Unheard && (!ok || known.Unheard) {
		l.reportedAt[n.ID] = l.version
	}
}

// dropNode logs that a node has left the cluster.
func (l *RouteLog) dropNode(id types.NodeID) {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.nodes, id)
	delete(l.reportedAt, id)
	l.appendLocked(routeChange{node: id})
}

func (l *RouteLog) appendLocked(c routeChange) {
	l.version++
	l.ring[l.version%ringLen] = c
	if l.wake != nil {
		close(l.wake)
		l.wake = nil
	}
}

// Now returns the number of the newest change.
func (l *RouteLog) Now() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.version
}

// After returns a channel that is closed once there is a change after version.
func (l *RouteLog) After(version int64) <-chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.version > version {
		there := make(chan struct{})
		close(there)
		return there
	}
	if l.wake == nil {
		l.wake = make(chan struct{})
	}
	return l.wake
}

// Has reports whether the log still has every change after version.
func (l *RouteLog) Has(version int64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.hasLocked(version)
}

func (l *RouteLog) hasLocked(version int64) bool {
	return version > 0 && version <= l.version && l.version-version < ringLen
}

// RouteBatch is a deduplicated set of changes.
type RouteBatch struct {
	Sandboxes []types.SandboxID
	Nodes     []types.NodeID
	// UpTo is the number of the last change in it.
	UpTo int64
}

// PartLen is the maximum number of routes in one message.
const PartLen = 1000

// ringReadLen is how many changes are read from the ring at a time.
const ringReadLen = 4 * PartLen

// Since returns up to PartLen distinct changes after version. It returns false if the log no longer has all of them.
func (l *RouteLog) Since(version int64) (RouteBatch, bool) {
	raw, ok := l.copySince(version)
	b := RouteBatch{UpTo: version}
	seen := make(map[routeChange]struct{}, min(len(raw), PartLen))
	for i, c := range raw {
		if len(seen) == PartLen {
			break
		}
		b.UpTo = version + int64(i) + 1
		if _, again := seen[c]; again {
			continue
		}
		seen[c] = struct{}{}
		if c.node != "" {
			b.Nodes = append(b.Nodes, c.node)
		} else {
			b.Sandboxes = append(b.Sandboxes, c.id)
		}
	}
	return b, ok
}

func (l *RouteLog) copySince(version int64) ([]routeChange, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.hasLocked(version) {
		return nil, false
	}
	raw := make([]routeChange, 0, min(ringReadLen, l.version-version))
	for v := version + 1; v <= l.version && len(raw) < ringReadLen; v++ {
		raw = append(raw, l.ring[v%ringLen])
	}
	return raw, true
}

// Node returns the route of a node, or false if it is not in the cluster.
func (l *RouteLog) Node(id types.NodeID) (types.NodeRoute, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	n, ok := l.nodes[id]
	return n, ok
}

// NodeFor returns the route of a node for a follower at version. The node is Unheard until the follower has all of its sandboxes.
func (l *RouteLog) NodeFor(id types.NodeID, version int64) (types.NodeRoute, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	n, ok := l.nodes[id]
	n.Unheard = n.Unheard || l.reportedAt[id] > version
	return n, ok
}

// AllNodes returns the routes of all nodes for a follower at version.
func (l *RouteLog) AllNodes(version int64) []types.NodeRoute {
	l.mu.Lock()
	defer l.mu.Unlock()
	out := make([]types.NodeRoute, 0, len(l.nodes))
	for id, n := range l.nodes {
		n.Unheard = n.Unheard || l.reportedAt[id] > version
		out = append(out, n)
	}
	return out
}

// Await registers for the next change to a sandbox. The caller must call Leave if it stops waiting before that.
func (l *RouteLog) Await(id types.SandboxID) *routeWaiters {
	l.mu.Lock()
	defer l.mu.Unlock()
	w := l.waiting[id]
	if w == nil {
		w = &routeWaiters{Changed: make(chan struct{})}
		l.waiting[id] = w
	}
	w.n++
	return w
}

// Leave cancels an Await.
func (l *RouteLog) Leave(id types.SandboxID, w *routeWaiters) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if w.n--; w.n == 0 && l.waiting[id] == w {
		delete(l.waiting, id)
	}
}
