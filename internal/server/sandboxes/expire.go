package sandboxes

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/routing"
)

const (
	// maxConcurrentExpiries limits the concurrent expiries on a small node, so that they do not starve creates.
	maxConcurrentExpiries = 16
	// quiescePoll is the minimum interval between checks that every proxy has reported. Many sandboxes may be checking concurrently.
	quiescePoll = time.Millisecond
)

// Expiries is the state for expiry decisions that neither the index nor the proxies have. Its mutex is last in the lock order.
type Expiries struct {
	mu sync.Mutex
	// leading means that this server enforces timeouts. Activity before since may be unknown.
	leading bool
	since   time.Time
	// used has the last uses reported by nodes and evicted proxies. busy has the sandboxes that each node last reported as busy.
	used  map[types.SandboxID]time.Time
	busy  map[types.NodeID]map[types.SandboxID]struct{}
	slots map[types.NodeID]chan struct{}
}

func newExpiries() *Expiries {
	return &Expiries{
		since: time.Now(), used: make(map[types.SandboxID]time.Time),
		busy: make(map[types.NodeID]map[types.SandboxID]struct{}), slots: make(map[types.NodeID]chan struct{}),
	}
}

// merge merges in the activity of evicted proxies, and evicts unknown sandboxes.
func (e *Expiries) merge(past []types.Activity, known func(types.SandboxID) bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, u := range past {
		if u.Last.After(e.used[u.ID]) {
			e.used[u.ID] = u.Last
		}
	}
	for id := range e.used {
		if !known(id) {
			delete(e.used, id)
		}
	}
}

// Busy records the sandboxes that a node reports as busy.
func (e *Expiries) Busy(node types.NodeID, ids []string, now time.Time) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if len(ids) == 0 {
		delete(e.busy, node)
		return
	}
	set := make(map[types.SandboxID]struct{}, len(ids))
	for _, id := range ids {
		set[types.SandboxID(id)] = struct{}{}
		e.used[types.SandboxID(id)] = now
	}
	e.busy[node] = set
}

// of returns a sandbox's last use apart from current proxy reports, and whether it is busy.
func (e *Expiries) of(b *types.Sandbox) (last time.Time, working bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	_, working = e.busy[b.NodeID][b.ID]
	if last = e.used[b.ID]; last.Before(e.since) {
		last = e.since
	}
	return last, working
}

// slot waits until a node is below its limit of concurrent expiries.
func (e *Expiries) slot(ctx context.Context, node types.NodeID, limit int) (release func(), err error) {
	e.mu.Lock()
	at := e.slots[node]
	if cap(at) != limit {
		at = make(chan struct{}, limit)
		e.slots[node] = at
	}
	e.mu.Unlock()
	select {
	case at <- struct{}{}:
		return func() { <-at }, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// Expiry is a sandbox with its activity, as input to an expiry decision.
type Expiry struct {
	Sandbox types.Sandbox
	// Open counts the open requests. Last is the last use. Working means that its processes use the CPU, or that a client on its node is
	// connected.
	Open int
	Last time.Time
	Busy bool
	// Complete means that every proxy has reported. Known means that the node has sent a full report and is ready.
	Complete, Known bool
}

// SetLeader sets whether this server enforces sandbox timeouts. While it does, nodes leave that to it.
func (c *Manager) SetLeader(leading bool) {
	c.Expiries.mu.Lock()
	defer c.Expiries.mu.Unlock()
	if c.Expiries.leading = leading; leading {
		c.Expiries.since = time.Now()
	}
}

// ExpiryLease returns how long nodes may leave timeouts to this server, or nil. Every report response includes it.
func (c *Manager) ExpiryLease() *durationpb.Duration {
	c.Expiries.mu.Lock()
	defer c.Expiries.mu.Unlock()
	if !c.Expiries.leading {
		return nil
	}
	return durationpb.New(c.cluster.Limits.SuspectAfter)
}

// Follow calls f with every known sandbox, and then with every change. f must not block or call c.
func (c *Manager) Follow(f func(*types.Sandbox)) { c.cluster.Index.Follow(f) }

// Expiry returns a sandbox with its current activity, or false if it is unknown.
func (c *Manager) Expiry(id types.SandboxID) (Expiry, bool) {
	box, ok := c.cluster.Index.Get(id)
	if !ok {
		return Expiry{}, false
	}
	d := Expiry{Sandbox: box, Known: c.cluster.Nodes.IsReporting(box.NodeID)}
	d.Open, d.Last, d.Complete = c.routing.Activity(id)
	last, working := c.Expiries.of(&box)
	if last.After(d.Last) {
		d.Last = last
	}
	d.Busy = working
	return d, true
}

// UpdateEndAt updates EndAt of a running sandbox with an idle timeout from its latest activity.
func (c *Manager) UpdateEndAt(b *types.Sandbox, now time.Time) {
	if b.State != types.StateRunning || !b.IdleTimeout || b.EndAt.IsZero() {
		return
	}
	d, _ := c.Expiry(b.ID)
	if d.Open > 0 || d.Busy {
		d.Last = now
	}
	b.EndAt = b.EndAfter(d.Last)
}

// Decision is a decision to expire a sandbox.
type Decision struct {
	ID         types.SandboxID
	Generation int64
	Reason     string
	// Forced ignores open requests, because the deadline is fixed and any grace period has passed.
	Forced bool
}

// Expire kills a sandbox whose timeout has expired. Errors: ErrNotFound, ErrUnavailable, and ErrConflict if the sandbox has changed, is in
// use or is being moved.
func (c *Manager) Expire(ctx context.Context, d Decision) error {
	return c.runExpiry(ctx, d, func(ctx context.Context, h cluster.Handle) error {
		_, err := h.Agent.Kill(cluster.Confirmed(ctx), &agentv1.KillRequest{Id: string(d.ID), Reason: d.Reason, Generation: d.Generation, TimedOut: true})
		if err == nil {
			c.cluster.Tombstone(d.ID, d.Reason)
			c.cluster.Orphans.Ended(d.ID)
		}
		return err
	})
}

// PauseExpired pauses a sandbox whose timeout has expired. Errors: those of Expire.
func (c *Manager) PauseExpired(ctx context.Context, d Decision) error {
	return c.runExpiry(ctx, d, func(ctx context.Context, h cluster.Handle) error {
		keep, err := wire.KindToWire(h.Sandbox.AutoPauseKind)
		if err != nil {
			return err
		}
		resp, err := h.Agent.Pause(ctx, &agentv1.PauseRequest{Id: string(d.ID), Kind: keep, Generation: d.Generation, TimedOut: true})
		if err != nil {
			return err
		}
		c.cluster.Nodes.UpdateLoad(h.Sandbox.NodeID, resp.GetLoad())
		_, err = c.cluster.IndexResponse(h.Sandbox.NodeID, resp.GetSandbox())
		return err
	})
}

// runExpiry runs command unless the sandbox has changed or is in use. Unless the decision is forced, proxies hold back new requests from the
// check until the node responds.
func (c *Manager) runExpiry(ctx context.Context, d Decision, command func(context.Context, cluster.Handle) error) error {
	release, ok := c.cluster.Locks.Try(d.ID)
	if !ok {
		return errdefs.Conflictf("a move or another operation on sandbox %s is in progress", d.ID)
	}
	defer release()
	box, ok := c.cluster.Index.Get(d.ID)
	switch {
	case !ok || box.State.Ended():
		return cluster.NotFound(d.ID)
	case box.Generation != d.Generation || box.State != types.StateRunning:
		return errdefs.Conflictf("sandbox %s has generation %d and is %s, but the expiry was for generation %d", d.ID, box.Generation, box.State, d.Generation)
	}
	agent, err := c.cluster.Agent(box.NodeID)
	if err != nil {
		return err
	}
	h := cluster.Handle{Sandbox: box, Agent: agent, Locked: true}
	if !d.Forced {
		defer c.cluster.MarkPausing(h, types.CauseTimeout, d.Reason)()
		if err := c.quiesce(ctx, box); err != nil {
			return err
		}
	}
	free, err := c.Expiries.slot(ctx, box.NodeID, c.cluster.Nodes.Scale(box.NodeID, maxConcurrentExpiries))
	if err != nil {
		return fmt.Errorf("wait for node %s: %w", box.NodeID, err)
	}
	defer free()
	ctx, cancel := context.WithTimeout(ctx, h.Sandbox.Resources.SaveTimeout(c.cluster.Limits.CreateDeadline))
	defer cancel()
	err = wire.FromNode(box.NodeID, command(ctx, h))
	if errors.Is(err, errdefs.ErrConflict) {
		_, lookErr := c.cluster.Refresh(ctx, h) // update the index
		err = errors.Join(err, lookErr)
	}
	return err
}

// quiesce waits until every proxy holds back new requests for a sandbox and has reported since, and checks that it is idle. Joined proxies
// report immediately when they see a sandbox pausing. Errors: ErrConflict if it is in use, ErrUnavailable if a report is overdue.
func (c *Manager) quiesce(ctx context.Context, box types.Sandbox) error {
	began, version := time.Now(), c.cluster.Routes.Now()
	ctx, cancel := context.WithTimeout(ctx, routing.ReportWithin)
	defer cancel()
	for {
		news := c.routing.Usage.NextReport()
		local, all := c.routing.Usage.AllSince(began, c.cluster.Routes.Table, version)
		if all {
			break
		}
		if !local {
			select {
			case c.routing.Usage.ReportNow <- struct{}{}:
			default:
			}
		}
		select {
		case <-news:
			retry.Wait(ctx, quiescePoll)
		case <-ctx.Done():
			return errdefs.Unavailablef("sandbox %s: not every proxy has reported its activity", box.ID)
		}
		if open, _, _ := c.routing.Activity(box.ID); open > 0 {
			break // release the held requests immediately
		}
	}
	d, _ := c.Expiry(box.ID)
	if d.Open > 0 || box.IdleTimeout && (d.Busy || box.EndAfter(d.Last).After(time.Now())) {
		return errdefs.Conflictf("sandbox %s is in use", box.ID)
	}
	return nil
}
