// Package reconcile plans a node's next actions as a pure function of its state. Package agent observes the state and executes the actions.
package reconcile

import (
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/warmpool"
)

// Timing of the warm pool.
const (
	// fillQuiet is how long after the last request a pool that is at least half full is refilled. The sandbox that was just claimed needs
	// the CPU first.
	fillQuiet = 150 * time.Millisecond
	// prestartQuiet is the same delay for prestarted sentries, from the beginning of the last start. Even at the lowest priority, a
	// prestart slows down the first command. prestartUrgent applies when fewer than half are left.
	prestartQuiet, prestartUrgent = 500 * time.Millisecond, 20 * time.Millisecond
	// PressureInterval is the maximum time between checks of memory pressure while there are pools.
	PressureInterval = 5 * time.Second
)

// State is the snapshot of the node that Plan works on.
type State struct {
	Sandboxes []SandboxState
	Pools     []warmpool.PoolState
	// Free is the unallocated capacity.
	Free types.Resources
	// ServerEnforcesUntil is until when a server enforces sandbox timeouts.
	ServerEnforcesUntil time.Time
	// Acknowledged is the last change that the server has.
	Acknowledged int64
	// Waiting is the number of queued creates.
	Waiting int
	// Filling is the number of warm sandboxes being created, and MaxFilling is its limit.
	Filling, MaxFilling int
	// Pressure means that the host is low on memory.
	Pressure bool
	// DiskFull means that the node rejects sandboxes for lack of disk space. Warm sandboxes would prevent the eviction of their images.
	DiskFull bool
	// Sentries is the state of the prestarted sentries.
	Sentries warmpool.SentryState
	// Cordoned means that the node gets no new sandboxes.
	Cordoned bool

	// WarmBudget limits the total memory size in bytes of the warm sandboxes of several pools. 0 means no limit.
	WarmBudget         int64
	WarmMin, WarmMax   int
	WarmKeep, WarmIdle time.Duration
	Retention          time.Duration
	// Garbage are the images that no template needs.
	Garbage []GarbageState
}

// GarbageState is one image that no template needs.
type GarbageState struct {
	Digest string
	// Used means that a sandbox or checkpoint needs the image, or that it is being deleted.
	Used    bool
	RetryAt time.Time
}

// SandboxState is one sandbox in a State.
type SandboxState struct {
	ID    types.SandboxID
	State types.SandboxState
	// Busy means that an operation is in flight. The planner skips the sandbox.
	Busy  bool
	Warm  bool
	Ready bool
	// Build means that a build owns the sandbox and will stop it.
	Build bool
	// AutoPause means that it is paused when it expires.
	AutoPause bool
	// NeedsCleanup means that it is paused or migrating, and its guest or network may need cleanup.
	NeedsCleanup bool
	// Recoverable means that it is lost or has failed, and still has a recovery point.
	Recoverable bool
	// Frozen suspends its timeout.
	Frozen bool
	// Resident means that it is paused and its guest stays frozen in RAM until RetryAt.
	Resident bool
	// Deadline is when the server is reminded of a migrating sandbox.
	Deadline time.Time
	EndAt    time.Time
	// ExpireNow means that a caller has requested immediate expiry.
	ExpireNow bool
	// Idle means that the sandbox expires Timeout after its last activity. UsedAt is the last activity that the node has seen, and Open
	// means that the sandbox is active now.
	Idle    bool
	Open    bool
	Timeout time.Duration
	UsedAt  time.Time
	EndedAt time.Time
	RetryAt time.Time
	// Sequence is the number of its last change; 0 when there was none.
	Sequence int64
}

// Action is one thing to do.
type Action struct {
	Kind ActionKind
	ID   types.SandboxID // for all but ActionFill and ActionClosePool
	Pool warmpool.Kind   // for ActionFill and ActionClosePool
	// Image is for ActionFreeImage.
	Image string
}

// ActionKind is what an Action does.
type ActionKind string

// The actions.
const (
	// ActionExpire stops an expired sandbox, or deletes a lost one whose recovery point has expired.
	ActionExpire ActionKind = "expire"
	// ActionPause pauses an expired sandbox.
	ActionPause ActionKind = "pause"
	// ActionRetry retries an unfinished transition or cleanup.
	ActionRetry ActionKind = "retry"
	// ActionForget deletes the record of a stopped sandbox.
	ActionForget ActionKind = "forget"
	// ActionFill creates a warm sandbox.
	ActionFill ActionKind = "fill"
	// ActionEvict evicts a warm sandbox.
	ActionEvict ActionKind = "give_back"
	// ActionClosePool deletes an empty, unused pool.
	ActionClosePool ActionKind = "close_pool"
	// ActionFreeImage deletes an image that nothing needs.
	ActionFreeImage ActionKind = "free_image"
	// ActionPrestart prestarts a sentry. ActionStopPrestarted stops all prestarted sentries.
	ActionPrestart       ActionKind = "park"
	ActionStopPrestarted ActionKind = "unpark"
)

// Plan returns the actions that are due, and when to plan again if nothing changes. A zero time means never.
func Plan(s *State, now time.Time) (actions []Action, next time.Time) {
	p := planner{state: s, now: now}
	for i := range s.Sandboxes {
		p.sandbox(&s.Sandboxes[i])
	}
	p.pools()
	p.prestart()
	for i := range s.Garbage {
		if g := &s.Garbage[i]; !g.Used && p.due(g.RetryAt) {
			p.actions = append(p.actions, Action{Kind: ActionFreeImage, Image: g.Digest})
		}
	}
	return p.actions, p.next
}

type planner struct {
	state   *State
	now     time.Time
	actions []Action
	next    time.Time
}

// due reports whether t has passed, and otherwise schedules the next plan for t.
func (p *planner) due(t time.Time) bool {
	if !t.After(p.now) {
		return true
	}
	if p.next.IsZero() || t.Before(p.next) {
		p.next = t
	}
	return false
}

func (p *planner) do(kind ActionKind, id types.SandboxID) {
	p.actions = append(p.actions, Action{Kind: kind, ID: id})
}

func (p *planner) sandbox(b *SandboxState) {
	switch {
	case b.Busy:
	case b.Recoverable:
		if p.due(b.EndedAt.Add(types.RecoveryPeriod)) && p.due(b.RetryAt) {
			p.do(ActionExpire, b.ID)
		}
	case b.State.Ended():
		if b.Sequence <= p.state.Acknowledged && p.due(b.EndedAt.Add(p.state.Retention)) {
			p.do(ActionForget, b.ID)
		}
	case b.State == types.StateCreating && (b.Build || b.Warm && b.Ready):
	case b.State == types.StatePaused && !b.NeedsCleanup:
	case b.State == types.StateMigrating && !b.NeedsCleanup: // the server decides the outcome
		if p.due(b.Deadline) && p.due(b.RetryAt) {
			p.do(ActionRetry, b.ID)
		}
	case b.State != types.StateRunning:
		p.unfinished(b)
	case b.EndAt.IsZero() || b.Frozen && !b.ExpireNow || !p.due(p.localExpiry(b)):
	case b.AutoPause:
		if p.due(b.RetryAt) {
			p.do(ActionPause, b.ID)
		}
	default:
		p.do(ActionExpire, b.ID)
	}
}

// unfinished retries an interrupted transition, or evicts a resident guest.
func (p *planner) unfinished(b *SandboxState) {
	if b.Resident {
		p.due(p.now.Add(PressureInterval))
	}
	if b.Resident && p.state.Pressure || p.due(b.RetryAt) {
		p.do(ActionRetry, b.ID)
	}
}

// prestart prestarts sentries, only when no other start or prestart is pending.
func (p *planner) prestart() {
	s := p.state
	k, quiet := s.Sentries, prestartQuiet
	if 2*k.Have < k.Want {
		quiet = prestartUrgent
	}
	switch {
	case s.Pressure || s.Cordoned:
		if k.All > 0 {
			p.actions = append(p.actions, Action{Kind: ActionStopPrestarted})
		}
	case k.StartedAt.IsZero(), k.Have >= k.Want, k.Starting, s.Waiting > 0, s.Filling > 0, !p.due(k.StartedAt.Add(quiet)):
	default:
		p.actions = append(p.actions, Action{Kind: ActionPrestart})
	}
}
