package nodes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/admission"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/migration"
)

// DrainRequest configures the drain of a node.
type DrainRequest struct {
	// Timeout limits the drain, or is 0 for no limit. Sandboxes that remain after it stay on the node, unless Force is set.
	Timeout time.Duration
	// MaxParallel limits the concurrent moves: 1 to MaxDrainParallel, 4 by default.
	MaxParallel int
	// Force kills the sandboxes that cannot be moved: at the timeout or, without one, after a permanent failure.
	Force bool
	// All also moves the VMs, and the node-local volumes that sandboxes mount.
	All bool
	// Reason is shown with the node, and Owner may undo the drain's cordon.
	Reason string
	Owner  types.CordonOwner
}

// MaxDrainParallel is the maximum number of concurrent moves from one node.
const MaxDrainParallel = 32

const (
	defaultDrainParallel = 4
	maxDrainTimeout      = 30 * 24 * time.Hour
)

// maxFailures limits the failures that a drain's progress lists.
const maxFailures = 100

// DrainNode cordons a node and starts moving its sandboxes to other nodes. It returns immediately, and GetNode reports the progress. A
// second call continues with the new settings. Uncordoning the node cancels the drain.
// Errors: ErrNotFound, ErrInvalid.
func (ns *Manager) DrainNode(ctx context.Context, idOrName string, req DrainRequest) (cluster.Node, error) {
	if err := req.check(); err != nil {
		return cluster.Node{}, err
	}
	n, err := ns.GetNode(ctx, idOrName)
	if err != nil {
		return cluster.Node{}, err
	}
	now := time.Now().UTC()
	_, err = ns.updateSettings(ctx, n.ID, func(s *types.NodeSettings) error {
		cordon := true
		(&NodeChange{Cordoned: &cordon, Reason: req.Reason, Owner: req.Owner}).cordon(s, now)
		s.Drain = &types.NodeDrain{StartedAt: now, MaxParallel: req.MaxParallel, Force: req.Force, All: req.All}
		if req.Timeout > 0 {
			s.Drain.Deadline = now.Add(req.Timeout)
		}
		return nil
	})
	if err != nil {
		return cluster.Node{}, fmt.Errorf("drain node %s: %w", n.Name, err)
	}
	ns.drains.kick()
	ns.cluster.Log.LogAttrs(ctx, slog.LevelInfo, "node is being drained", cluster.NodeAttr(n.ID), slog.Duration("timeout", req.Timeout), slog.Bool("force", req.Force))
	ns.cluster.Emit(ctx, cluster.Event{Type: "node_draining", NodeID: n.ID, Message: fmt.Sprintf("node %s is being drained", n.Name)})
	return ns.GetNode(ctx, string(n.ID))
}

func (r *DrainRequest) check() error {
	r.MaxParallel = cmp.Or(r.MaxParallel, defaultDrainParallel)
	switch {
	case r.MaxParallel < 1 || r.MaxParallel > MaxDrainParallel:
		return errdefs.Invalidf("max_parallel %d: must be 1 to %d", r.MaxParallel, MaxDrainParallel)
	case r.Timeout < 0 || r.Timeout > maxDrainTimeout:
		return errdefs.Invalidf("timeout %v: must be between 0 (no timeout) and %v", r.Timeout, maxDrainTimeout)
	case len(r.Reason) > cluster.MaxReason:
		return errdefs.Invalidf("reason of %d bytes: the limit is %d", len(r.Reason), cluster.MaxReason)
	}
	return r.Owner.Check()
}

// drains is the in-memory state of all drains.
type drains struct {
	wake chan struct{}

	mu     sync.Mutex
	byNode map[types.NodeID]*drainState
}

// drainState is the state of one drain. drains.mu guards it.
type drainState struct {
	started   time.Time
	running   bool
	moved     int
	ended     int
	left      int
	stuck     string
	waiting   []string
	failed    map[types.SandboxID]failure
	failedVMs map[types.VMID]failure
	// claims has the moves that wait for room. That of a group has the ID of its first sandbox, and that of a VM has its own.
	claims map[types.SandboxID]*admission.Claim
	// interrupted has the sandboxes that did not run after their move, each with its count of resumes then.
	interrupted map[types.SandboxID]int64

	movedVolumes, movedVMs int
}

type failure struct {
	reason string
	at     time.Time
	// permanent means that a retry cannot succeed without intervention.
	permanent bool
}

func newDrains() *drains {
	return &drains{wake: make(chan struct{}, 1), byNode: make(map[types.NodeID]*drainState)}
}

func (d *drains) kick() {
	select {
	case d.wake <- struct{}{}:
	default:
	}
}

// begin marks a node's drain as running. It returns false if it already is.
func (d *drains) begin(node types.NodeID, started time.Time) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	old := d.byNode[node]
	if old != nil && old.running {
		return false
	}
	if old == nil || !old.started.Equal(started) {
		old = &drainState{started: started, failed: make(map[types.SandboxID]failure), failedVMs: make(map[types.VMID]failure)}
		old.interrupted = make(map[types.SandboxID]int64)
		d.byNode[node] = old
	}
	old.running, old.claims = true, make(map[types.SandboxID]*admission.Claim)
	return true
}

func (d *drains) end(node types.NodeID) {
	d.change(node, func(g *drainState) { g.running = false })
}

func (d *drains) change(node types.NodeID, f func(*drainState)) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if g := d.byNode[node]; g != nil {
		f(g)
	}
}

// inBackoff reports whether a sandbox's move failed within moveBackoff.
func (d *drains) inBackoff(node types.NodeID, id types.SandboxID, now time.Time) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	g := d.byNode[node]
	if g == nil {
		return false
	}
	f, ok := g.failed[id]
	return ok && now.Sub(f.at) < moveBackoff
}

// takeRoom is Claim.Take for the claim of a move. Room ends the move's backoff.
func (d *drains) takeRoom(node types.NodeID, id types.SandboxID) (rooms cluster.Reservations, over bool) {
	d.change(node, func(g *drainState) {
		if rooms, over = g.claims[id].Take(); over {
			delete(g.claims, id)
		}
	})
	return rooms, over
}

// updateClaim returns the claim of a move that has ended with err. The move has one only while no node accepts it.
func (d *drains) updateClaim(node types.NodeID, id types.SandboxID, err error, begin func() *admission.Claim) (claim *admission.Claim) {
	d.change(node, func(g *drainState) { claim = g.claims[id]; delete(g.claims, id) })
	if !errors.Is(err, cluster.ErrNoTarget) || errors.Is(err, migration.ErrDisturbed) {
		claim.Cancel()
		return nil
	}
	if claim == nil {
		claim = begin()
	}
	if claim != nil {
		d.change(node, func(g *drainState) { g.claims[id] = claim })
	}
	return claim
}

// progress returns the progress of a node's drain, or nil if there is none.
func (d *drains) progress(index *cluster.Index, node types.NodeID, s *types.NodeDrain) *cluster.DrainProgress {
	if s == nil {
		return nil
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	p := &cluster.DrainProgress{StartedAt: s.StartedAt, Deadline: s.Deadline, DoneAt: s.DoneAt, Force: s.Force, All: s.All, Error: s.Error}
	g := d.byNode[node]
	if g == nil || !g.started.Equal(s.StartedAt) {
		return p
	}
	p.Moved, p.Ended, p.Left, p.Waiting, p.Stuck = g.moved, g.ended, g.left, slices.Clone(g.waiting), g.stuck
	p.MovedVolumes, p.MovedVMs = g.movedVolumes, g.movedVMs
	for _, id := range slices.Sorted(maps.Keys(g.failed)) {
		if len(p.Failed) < maxFailures {
			p.Failed = append(p.Failed, cluster.DrainFailure{ID: id, Reason: g.failed[id].reason})
		}
	}
	for _, id := range slices.Sorted(maps.Keys(g.interrupted)) {
		box, _ := index.Get(id)
		if !box.Interrupted || box.Resumes != g.interrupted[id] {
			continue
		}
		if p.Moved--; !s.Active() && len(p.Failed) < maxFailures {
			p.Failed = append(p.Failed, cluster.DrainFailure{ID: id, Reason: "it has left the node, but does not run yet: " + cmp.Or(box.Reason, "the server retries its resume")})
		}
	}
	return p
}
