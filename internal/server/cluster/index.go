package cluster

import (
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/quota"
)

// scanBatch is how many entries a scan visits before it releases the lock for writers.
const scanBatch = 4096

// Index is the in-memory index of all sandboxes. It is rebuilt from node reports and from LostRecords.
//
// An update applies if it has a higher generation, or the same generation and a higher sequence number. Responses and reports may therefore
// arrive in any order. Ended sandboxes stay for a while: failed and lost ones are listed with their reason, and deleted ones remain as
// tombstones so that a late update cannot revive them. Each argument now must have a monotonic clock reading, or a step of the wall clock
// would evict them early.
type Index struct {
	endedFor time.Duration
	endedMax int
	routes   *RouteLog            // notified of every change
	quotas   *quota.Tracker       // likewise
	observe  func(*types.Sandbox) // likewise, if not nil; guarded by and called under mu
	watchers []func(*Entry)       // likewise

	mu        sync.RWMutex
	byID      map[types.SandboxID]*Entry
	order     ordered                // all but the deleted
	byProject grouped[types.Project] // the same, per project
	byNode    grouped[types.NodeID]  // the same, per node
	counts    map[countKey]int
	ended     []endedEntry // the oldest first
	paused    map[types.SandboxID]struct{}
	// pointed has the sandboxes with a recovery point.
	pointed map[types.SandboxID]struct{}
}

// countKey is the key by which sandboxes are counted.
type countKey struct {
	project types.Project
	state   types.SandboxState
	frozen  bool
}

type endedEntry struct {
	entry *Entry
	at    time.Time
}

func newIndex(endedFor time.Duration, endedMax int) *Index {
	return &Index{
		endedFor: endedFor, endedMax: endedMax, quotas: quota.NewTracker(),
		byID: make(map[types.SandboxID]*Entry), counts: make(map[countKey]int),
		paused: make(map[types.SandboxID]struct{}), pointed: make(map[types.SandboxID]struct{}),
		byProject: make(grouped[types.Project]), byNode: make(grouped[types.NodeID]),
	}
}

// Follow calls f with every known sandbox, and then with every change. It replaces the previous f. f must not block or use the index.
func (x *Index) Follow(f func(*types.Sandbox)) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.observe = f
	for _, e := range x.byID {
		f(&e.Sandbox)
	}
}

// Watch adds a permanent observer of future changes. f must not block, use the index or modify the entry.
func (x *Index) Watch(f func(*Entry)) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.watchers = append(x.watchers, f)
}

// Get returns a sandbox, even if it is deleted.
func (x *Index) Get(id types.SandboxID) (types.Sandbox, bool) {
	x.mu.RLock()
	defer x.mu.RUnlock()
	e, ok := x.byID[id]
	if !ok {
		return types.Sandbox{}, false
	}
	return e.Sandbox, true
}

// ReportedInEpoch reports whether a node reported a live sandbox under the registration with this epoch.
func (x *Index) ReportedInEpoch(id types.SandboxID, node types.NodeID, epoch int64) bool {
	x.mu.RLock()
	defer x.mu.RUnlock()
	e, ok := x.byID[id]
	return ok && e.Sandbox.NodeID == node && e.Epoch == epoch && !e.Sandbox.State.Ended()
}

// IsDeleted reports whether a sandbox is known to be deleted.
func (x *Index) IsDeleted(id types.SandboxID) bool {
	x.mu.RLock()
	defer x.mu.RUnlock()
	e, ok := x.byID[id]
	return ok && e.Sandbox.State == types.StateDeleted
}

// IsFinal reports whether a sandbox is deleted regardless of what its node reports.
func (x *Index) IsFinal(id types.SandboxID) bool {
	x.mu.RLock()
	defer x.mu.RUnlock()
	e, ok := x.byID[id]
	return ok && e.Final
}

// Has reports whether the index has an entry for a sandbox.
func (x *Index) Has(id types.SandboxID) bool {
	x.mu.RLock()
	defer x.mu.RUnlock()
	return x.byID[id] != nil
}

// Apply stores e, unless the index has a newer entry.
func (x *Index) Apply(e *Entry, now time.Time) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if old := x.byID[e.Sandbox.ID]; old != nil && !newer(e, old) {
		return
	}
	x.replace(e, now)
}

func newer(e, old *Entry) bool {
	switch {
	case old.Final:
		return false
	case e.Sandbox.NodeID != old.Sandbox.NodeID: // sequence numbers of different nodes are not comparable
		return e.Sandbox.Generation > old.Sandbox.Generation
	case old.StateBeforeLoss != "": // the node's report overrides a loss that the server inferred
		return e.Sandbox.Generation >= old.Sandbox.Generation
	}
	if e.Sandbox.Generation != old.Sandbox.Generation {
		return e.Sandbox.Generation > old.Sandbox.Generation
	}
	return e.Sequence > old.Sequence
}

// Change applies f to a copy of a sandbox's entry, and stores the copy if f returns true. The server uses it for its own inferences, such
// as a lost node. The sequence number is unchanged, so a later report from the node still applies.
func (x *Index) Change(id types.SandboxID, now time.Time, f func(e *Entry) bool) {
	x.mu.Lock()
	defer x.mu.Unlock()
	old := x.byID[id]
	if old == nil {
		return
	}
	next := *old
	if f(&next) {
		x.replace(&next, now)
	}
}

// replace requires mu.
func (x *Index) replace(e *Entry, now time.Time) {
	if old := x.byID[e.Sandbox.ID]; old != nil {
		if old.Sandbox.State != types.StateDeleted {
			x.count(&old.Sandbox, -1)
			if old.Position() != e.Position() || old.Sandbox.Project != e.Sandbox.Project || old.Sandbox.NodeID != e.Sandbox.NodeID || e.Sandbox.State == types.StateDeleted {
				x.unlist(old)
			}
		}
	}
	if e.Sandbox.State == types.StateDeleted {
		e.Sandbox.Metadata, e.Sandbox.Cause, e.Sandbox.Interrupted = nil, "", false
	} else {
		x.list(e)
		x.count(&e.Sandbox, 1)
	}
	old := x.byID[e.Sandbox.ID]
	x.byID[e.Sandbox.ID] = e
	x.routes.changed(old, e)
	x.quotas.Observe(&e.Sandbox)
	if x.observe != nil {
		x.observe(&e.Sandbox)
	}
	for _, f := range x.watchers {
		f(e)
	}
	if e.Sandbox.State == types.StatePaused {
		x.paused[e.Sandbox.ID] = struct{}{}
	} else {
		delete(x.paused, e.Sandbox.ID)
	}
	if e.Sandbox.RecoveryPoint.Exists() && e.Sandbox.State != types.StateDeleted {
		x.pointed[e.Sandbox.ID] = struct{}{}
	} else {
		delete(x.pointed, e.Sandbox.ID)
	}
	if e.Sandbox.State.Ended() && e.StateBeforeLoss == "" && !e.Sandbox.Recoverable() { // a lost sandbox stays while it may return
		x.ended = append(x.ended, endedEntry{entry: e, at: now})
		x.dropEnded(now)
	}
}

// Prune evicts the sandboxes that ended too long ago.
func (x *Index) Prune(now time.Time) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.dropEnded(now)
}

// dropEnded requires mu.
func (x *Index) dropEnded(now time.Time) {
	n := 0
	for n < len(x.ended) && (len(x.ended)-n > x.endedMax || now.Sub(x.ended[n].at) > x.endedFor) {
		x.evict(x.ended[n].entry)
		n++
	}
	clear(x.ended[:n])
	x.ended = x.ended[n:]
}

// evict requires mu.
func (x *Index) evict(e *Entry) {
	if x.byID[e.Sandbox.ID] != e {
		return // replaced meanwhile
	}
	delete(x.byID, e.Sandbox.ID)
	x.routes.sandboxChanged(e.Sandbox.ID)
	if e.Sandbox.State != types.StateDeleted {
		x.unlist(e)
		x.count(&e.Sandbox, -1)
	}
}

// list inserts or replaces an entry in the ordered lists. It requires mu.
func (x *Index) list(e *Entry) {
	x.order.put(e)
	x.byProject.put(e.Sandbox.Project, e)
	x.byNode.put(e.Sandbox.NodeID, e)
}

// unlist requires mu.
func (x *Index) unlist(e *Entry) {
	x.order.remove(e.Position())
	x.byProject.remove(e.Sandbox.Project, e)
	x.byNode.remove(e.Sandbox.NodeID, e)
}

// count requires mu.
func (x *Index) count(box *types.Sandbox, by int) {
	t := countKey{project: box.Project, state: box.State, frozen: box.Frozen()}
	if x.counts[t] += by; x.counts[t] == 0 {
		delete(x.counts, t)
	}
}

// Scan calls f with every listed sandbox after from, until f returns false. It releases the lock between batches, so it may or may not see
// concurrent changes. f must not block, or retain or modify the entry.
func (x *Index) Scan(newestFirst bool, from position, f func(*Entry) bool) {
	x.ScanOf(types.Scope{}, newestFirst, from, f)
}

// ScanOf is like Scan, but a scope of one project visits only that project's sandboxes.
func (x *Index) ScanOf(scope types.Scope, newestFirst bool, from position, f func(*Entry) bool) {
	for goOn := true; goOn; {
		from, goOn = x.scanOnce(scope, newestFirst, from, f)
	}
}

func (x *Index) scanOnce(scope types.Scope, newestFirst bool, from position, f func(*Entry) bool) (position, bool) {
	x.mu.RLock()
	defer x.mu.RUnlock()
	order := &x.order
	if scope.SingleProject() {
		if order = x.byProject[scope.Project()]; order == nil {
			return from, false
		}
	}
	seen, wanted := 0, true
	var last *Entry
	visit := func(e *Entry) bool {
		seen++
		last = e
		wanted = f(e)
		return wanted && seen < scanBatch
	}
	if newestFirst {
		order.descend(from, visit)
	} else {
		order.ascend(from, visit)
	}
	if last != nil {
		from = last.Position()
	}
	return from, wanted && seen == scanBatch
}

// Bounds returns the positions before the first entry and after the last.
func Bounds() (first, last position) {
	return position{At: math.MinInt64}, position{At: math.MaxInt64, id: "\xff"}
}

// States counts the sandboxes in a scope by state.
func (x *Index) States(of types.Scope) map[types.SandboxState]int {
	x.mu.RLock()
	defer x.mu.RUnlock()
	out := make(map[types.SandboxState]int)
	if of.SingleProject() {
		for _, s := range types.States() {
			if n := x.counts[countKey{of.Project(), s, false}] + x.counts[countKey{of.Project(), s, true}]; n > 0 {
				out[s] = n
			}
		}
		return out
	}
	for t, n := range x.counts {
		if of.Sees(t.project) && n > 0 {
			out[t.state] += n
		}
	}
	return out
}

// Frozen counts the frozen sandboxes in a scope.
func (x *Index) Frozen(of types.Scope) (count int) {
	x.mu.RLock()
	defer x.mu.RUnlock()
	for t, n := range x.counts {
		if t.frozen && of.Sees(t.project) {
			count += n
		}
	}
	return count
}

// CountByProject counts, per project, the sandboxes that are live or may return with their node.
func (x *Index) CountByProject() map[types.Project]int {
	out := make(map[types.Project]int)
	first, _ := Bounds()
	x.Scan(false, first, func(e *Entry) bool {
		if !e.Sandbox.State.Ended() || IsLostWithNode(e) || e.Sandbox.Recoverable() {
			out[e.Sandbox.Project]++
		}
		return true
	})
	return out
}

// mayReturn reports whether a sandbox is marked lost only because its node is down, or has already returned.
func (x *Index) mayReturn(id types.SandboxID) bool {
	x.mu.RLock()
	defer x.mu.RUnlock()
	e, ok := x.byID[id]
	return ok && (IsLostWithNode(e) || !e.Sandbox.State.Ended())
}

// OnNode returns the listed sandboxes on a node for which want returns true, the oldest first. It visits only that node's sandboxes. want
// must not block or use the index.
func (x *Index) OnNode(node types.NodeID, want func(*Entry) bool) []types.SandboxID {
	x.mu.RLock()
	defer x.mu.RUnlock()
	own := x.byNode[node]
	if own == nil {
		return nil
	}
	var out []types.SandboxID
	first, _ := Bounds()
	own.ascend(first, func(e *Entry) bool {
		if want(e) {
			out = append(out, e.Sandbox.ID)
		}
		return true
	})
	return out
}

// Paused returns the paused sandboxes.
func (x *Index) Paused() []types.Sandbox { return x.collect(x.paused) }

// WithRecoveryPoints returns the sandboxes that have a recovery point.
func (x *Index) WithRecoveryPoints() []types.Sandbox { return x.collect(x.pointed) }

func (x *Index) collect(ids map[types.SandboxID]struct{}) []types.Sandbox {
	x.mu.RLock()
	defer x.mu.RUnlock()
	out := make([]types.Sandbox, 0, len(ids))
	for id := range ids {
		out = append(out, x.byID[id].Sandbox)
	}
	return out
}

// Entries returns all entries, including those of deleted sandboxes, in no order. The caller must not modify them.
func (x *Index) Entries() []*Entry {
	x.mu.RLock()
	defer x.mu.RUnlock()
	return slices.Collect(maps.Values(x.byID))
}
