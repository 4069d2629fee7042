package sandboxes

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/server/admission"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
	"github.com/cloister-dev/cloister/internal/server/waitqueue"
)

const (
	// maxResumesPerNode limits the concurrent resumes of interrupted sandboxes on a small node.
	maxResumesPerNode = 8
	// A failed resume is retried after a delay that doubles between these limits.
	minResumeRetry, maxResumeRetry = time.Second, 10 * time.Minute
	// maxResumeErrors is the number of consecutive errors after which a sandbox stays paused. A lack of capacity or quota is no error.
	maxResumeErrors = 16
	// evacuationWait is how long a resume waits for an evacuation to move its sandbox.
	evacuationWait = 20 * time.Second
)

// interruptedSet has the sandboxes that are meant to run again. It omits those that await memory, because their node asks for them.
type interruptedSet struct {
	// changed has capacity 1.
	changed chan struct{}

	// mu is acquired under the index's lock.
	mu      sync.Mutex
	waiting map[types.SandboxID]*resumeAttempts
	active  map[types.NodeID]int
}

type resumeAttempts struct {
	node types.NodeID
	// settled means that the sandbox is in no transient state.
	settled  bool
	inFlight bool
	failures int
	// errors belongs to the attempt in flight. See maxResumeErrors.
	errors  int
	retryAt time.Time
	// claim waits for room after a refusal, and ends the delay. rooms is its result, for the attempt in flight.
	claim *admission.Claim
	rooms cluster.Reservations
}

func watchInterrupted(index *cluster.Index) *interruptedSet {
	s := &interruptedSet{changed: make(chan struct{}, 1), waiting: map[types.SandboxID]*resumeAttempts{}, active: map[types.NodeID]int{}}
	index.Watch(func(e *cluster.Entry) { s.observe(&e.Sandbox) })
	return s
}

func (s *interruptedSet) observe(box *types.Sandbox) {
	s.mu.Lock()
	defer s.mu.Unlock()
	wanted := box.Interrupted && !box.Damaged && box.Cause != types.CauseLowMemory
	if known := s.waiting[box.ID]; known != nil && (!wanted || known.node != box.NodeID) {
		known.claim.Cancel()
		delete(s.waiting, box.ID)
	}
	if !wanted {
		return
	}
	if s.waiting[box.ID] == nil {
		s.waiting[box.ID] = &resumeAttempts{node: box.NodeID}
	}
	s.waiting[box.ID].settled = box.State == types.StatePaused || box.AwaitsRecovery()
	s.notify()
}

func (s *interruptedSet) notify() {
	select {
	case s.changed <- struct{}{}:
	default:
	}
}

// nodes returns the nodes that have interrupted sandboxes.
func (s *interruptedSet) nodes() map[types.NodeID]bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	out := map[types.NodeID]bool{}
	for _, a := range s.waiting {
		out[a.node] = true
	}
	return out
}

// take marks the sandboxes that are due as in flight, up to the limit of each node, and returns them. It leaves a sandbox to the operation that holds it.
func (s *interruptedSet) take(limits map[types.NodeID]int, held func(types.SandboxID) bool, now time.Time) map[types.SandboxID]*resumeAttempts {
	s.mu.Lock()
	defer s.mu.Unlock()
	due := map[types.SandboxID]*resumeAttempts{}
	for id, a := range s.waiting {
		if !a.settled || a.inFlight || s.active[a.node] >= limits[a.node] || held(id) {
			continue
		}
		var over bool
		if a.rooms, over = a.claim.Take(); over {
			a.claim = nil
		}
		if over || !a.retryAt.After(now) {
			s.active[a.node]++
			a.inFlight, due[id] = true, a
		}
	}
	return due
}

// setClaim stores the claim of an attempt in flight. It cancels it if the sandbox has an older one, or has left the set.
func (s *interruptedSet) setClaim(id types.SandboxID, a *resumeAttempts, claim *admission.Claim) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.waiting[id] != a || a.claim != nil {
		claim.Cancel()
		return
	}
	a.claim = claim
}

// finish records the end of an attempt, and returns how many have ended. After a success, the sandbox has already left the set.
func (s *interruptedSet) finish(a *resumeAttempts, now time.Time) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.active[a.node]--; s.active[a.node] == 0 {
		delete(s.active, a.node)
	}
	a.inFlight, a.retryAt = false, now.Add(retry.Backoff{Min: minResumeRetry, Max: maxResumeRetry}.After(a.failures))
	a.failures++
	s.notify()
	return a.failures
}

// resumeInterrupted resumes the interrupted sandboxes until ctx is done. The server does that rather than the node, because only it knows
// the quotas, the ceilings, and whether another node has recovered the sandbox.
func (c *Manager) resumeInterrupted(ctx context.Context) {
	if c.cluster.Limits.Standalone {
		return
	}
	var resumes sync.WaitGroup
	defer resumes.Wait()
	tick := time.NewTicker(minResumeRetry / 2)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		case <-c.interrupted.changed:
		}
		limits := map[types.NodeID]int{}
		for node := range c.interrupted.nodes() { // after a restore, the records may not show a later recovery
			if !c.cluster.Restoring.Load() && c.cluster.Nodes.IsReporting(node) && !c.cluster.Nodes.IsEvacuating(node) {
				limits[node] = c.cluster.Nodes.Scale(node, maxResumesPerNode)
			}
		}
		for id, a := range c.interrupted.take(limits, c.cluster.Locks.Held, time.Now()) {
			resumes.Go(func() { c.attemptResume(ctx, id, a) })
		}
	}
}

// continueOrClaim makes an attempt. If no node has room, it claims the next that another node frees. The sandbox's own node keeps what it
// frees, so that only ends the delay.
func (c *Manager) continueOrClaim(ctx context.Context, id types.SandboxID, a *resumeAttempts) error {
	if a.rooms != nil {
		defer a.rooms.Release()
		return c.Mover.MoveForResume(ctx, id, a.node, a.rooms[0])
	}
	before := c.cluster.Nodes.Allocated(a.node)
	err := c.Continue(ctx, id)
	if box, _ := c.cluster.Index.Get(id); admission.LacksCapacity(err) && box.State == types.StatePaused {
		c.interrupted.setClaim(id, a, c.admission.Claim(ctx, admission.ClaimRequest{
			Rank: waitqueue.Interrupted, From: a.node, Needs: []scheduler.Request{c.admission.ResumeNeeds(ctx, admission.Resume{Sandbox: &box, Moves: true})},
			Obsolete: func() bool { return c.cluster.Nodes.Allocated(a.node).MemoryBytes < before.MemoryBytes },
		}))
	}
	return err
}

// Continue runs a sandbox again if it is interrupted. If its node is full, it moves the sandbox for the next attempt.
func (c *Manager) Continue(ctx context.Context, id types.SandboxID) error {
	if box, _ := c.cluster.Index.Get(id); box.Interrupted && box.AwaitsRecovery() {
		if _, err := c.returnToPoint(ctx, id, false); err != nil {
			return err
		}
	}
	h, err := c.cluster.Resolve(ctx, id)
	if err != nil || !h.Sandbox.Interrupted {
		return err
	}
	_, _, err = c.resume(ctx, h, ConnectRequest{Timeout: ownTimeout(&h.Sandbox), interrupted: true})
	if errors.Is(err, errdefs.ErrExhausted) && errdefs.CodeOf(err) != errdefs.CodeQuota && c.Mover.MoveForResume(ctx, id, h.Sandbox.NodeID, nil) == nil {
		return nil
	}
	return err
}

// attemptResume makes an attempt, and logs its failure. It emits one event, once the failure is more than a race with a recovery or a move.
func (c *Manager) attemptResume(ctx context.Context, id types.SandboxID, a *resumeAttempts) {
	const persistent = 3
	err := c.continueOrClaim(ctx, id, a)
	if a.errors++; err == nil || errors.Is(err, errdefs.ErrExhausted) {
		a.errors = 0
	} else if a.errors >= maxResumeErrors { // the pause frees its quota, and starts its retention period
		_, _ = c.PauseFor(ctx, id, types.CauseTimeout, "") // after an error, the next attempt repeats it
	}
	attempt := c.interrupted.finish(a, time.Now())
	if err == nil || ctx.Err() != nil || errors.Is(err, errdefs.ErrNotFound) {
		return
	}
	c.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "interrupted sandbox not resumed, retrying", slog.String("sandbox_id", string(id)), cluster.ErrAttr(err))
	if attempt == persistent {
		c.cluster.Emit(ctx, cluster.Event{Type: "resume_failed", NodeID: a.node, SandboxID: id, Message: "it stays paused for now: " + err.Error()})
	}
}

// awaitEvacuation waits until a paused sandbox has left a node that is being evacuated, if it has somewhere to go.
func (c *Manager) awaitEvacuation(ctx context.Context, box *types.Sandbox) {
	nodes := c.cluster.Nodes
	if box.State != types.StatePaused || nodes.Evacuation(box.NodeID) < agentv1.Evacuation_EVACUATION_LEAVING || nodes.IsOnlySchedulable(box.NodeID) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, evacuationWait)
	defer cancel()
	for nodes.IsEvacuating(box.NodeID) && retry.Wait(ctx, 50*time.Millisecond) {
		if now, _ := c.cluster.Index.Get(box.ID); now.NodeID != box.NodeID || now.State.Ended() {
			return
		}
	}
}
