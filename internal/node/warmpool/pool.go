// Package warmpool tracks what a node prepares ahead of demand: warm sandboxes, by kind, and prestarted sentries.
//
// It owns the lists of ready sandboxes, the demand for each kind, and the detection of memory pressure. It starts and stops only sentries.
// The node's planner decides from the state that this package reports, and the agent executes the plan and updates the pools.
//
// Pools and SentryPool are safe for concurrent use. Each has one mutex, which is never held across I/O. Gauge is for one goroutine.
package warmpool

import (
	"errors"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
)

// useHalfLife is the half-life of past demand.
const useHalfLife = 10 * time.Second

// Kind identifies the creates that a warm sandbox can serve.
type Kind struct {
	Digest string // of its image
	Size   types.Resources
	// Checkpoint is what the sandbox is restored from. It is empty if the sandbox boots from its image.
	Checkpoint string
	Engine     types.Engine
	// Owner is the project of an engine that knows each guest's owner from its start. Otherwise all projects share the pool.
	Owner types.Project
	// Settings are the template's types.GuestSettings as JSON, if the sandbox starts the template's processes before it is claimed.
	Settings string
}

// Request is a request for a sandbox of a kind.
type Request struct {
	Kind     Kind
	Template types.TemplateID
	Name     string // the template name in the request
	// Custom means that the size or checkpoint is specific to the caller. Such a pool is filled only under repeated demand.
	Custom bool
	// Fork means that Template and Name are those of the source sandbox.
	Fork bool
}

// Usage is the exponentially decaying demand for a kind.
type Usage struct {
	Last   time.Time
	Weight float64
}

// At returns the weight as of t.
func (u Usage) At(t time.Time) float64 {
	if u.Weight == 0 {
		return 0
	}
	return u.Weight * math.Exp2(-float64(t.Sub(u.Last))/float64(useHalfLife))
}

// Add records one more request at t.
func (u Usage) Add(t time.Time) Usage { return Usage{Last: t, Weight: u.At(t) + 1} }

// PoolState is the state of one pool, for the planner.
type PoolState struct {
	Key Kind
	// Ready are the sandboxes that can be evicted, oldest first.
	Ready   []types.SandboxID
	Filling int
	Use     Usage
	// Custom is as in Request.
	Custom bool
	// Stale means that no more requests are expected, because the template was deleted or has a newer image.
	Stale bool
	// RetryAt is the earliest time of the next fill.
	RetryAt time.Time
}

// pool is the warm sandboxes of one kind.
type pool[S comparable] struct {
	PoolState // Key and Ready are unused

	template types.TemplateID // of the last request
	name     string           // the template name in the last request
	ready    []S              // oldest first
	tries    int
}

// Pools holds the warm sandboxes of a node. S is the caller's handle for a sandbox. Set the fields before first use.
type Pools[S comparable] struct {
	ID func(S) types.SandboxID
	// TryLock takes a sandbox's operation lock if it is free.
	TryLock func(S) bool

	short atomic.Int64 // callers of WithCapacity that are waiting for evictions

	mu     sync.RWMutex
	byKind map[Kind]*pool[S]
}

// of returns the pool of a kind, and creates it if necessary.
//
// Preconditions: ps.mu is held.
func (ps *Pools[S]) of(k Kind) *pool[S] {
	p := ps.byKind[k]
	if p == nil {
		p = &pool[S]{}
		if ps.byKind == nil {
			ps.byKind = map[Kind]*pool[S]{}
		}
		ps.byKind[k] = p
	}
	return p
}

// Demand records a request for a sandbox.
func (ps *Pools[S]) Demand(a Request, at time.Time) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	p := ps.of(a.Kind)
	p.template, p.name, p.Stale, p.Custom, p.Use = a.Template, a.Name, false, a.Custom || a.Fork, p.Use.Add(at)
	for k, other := range ps.byKind {
		if k.Checkpoint == "" && a.Fork {
			continue // a fork has its source's names, and does not show what they refer to now
		}
		rival := k.Engine == a.Kind.Engine && k.Owner == a.Kind.Owner // engines start from different parts of the same build
		moved := k.Digest != a.Kind.Digest || rival && (k.Checkpoint != a.Kind.Checkpoint || k.Settings != a.Kind.Settings)
		other.Stale = other.Stale || moved && other.template == a.Template && other.name == a.Name
	}
}

// MarkStale marks the matching pools as stale.
func (ps *Pools[S]) MarkStale(which func(k Kind, template types.TemplateID) bool) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for k, p := range ps.byKind {
		p.Stale = p.Stale || which(k, p.template)
	}
}

// Template returns the template of the last request for a kind.
func (ps *Pools[S]) Template(k Kind) (id types.TemplateID) {
	ps.mu.RLock()
	defer ps.mu.RUnlock()
	if p := ps.byKind[k]; p != nil {
		id = p.template
	}
	return id
}

// Take removes a sandbox from its pool and returns it locked, or returns the zero value.
func (ps *Pools[S]) Take(k Kind) (none S) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	p := ps.byKind[k]
	if p == nil {
		return none
	}
	return ps.take(p)
}

// take removes and locks the oldest ready sandbox that is not busy.
//
// Preconditions: ps.mu is held.
func (ps *Pools[S]) take(p *pool[S]) (none S) {
	for i, s := range p.ready {
		if ps.TryLock(s) { // that lock precedes mu in the lock order, but TryLock does not block
			p.ready = slices.Delete(p.ready, i, i+1)
			return s
		}
	}
	return none
}

// TakeLeastRecent removes a sandbox from the least recently used pool and returns it locked, or returns the zero value.
func (ps *Pools[S]) TakeLeastRecent() (none S) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	pools := make([]*pool[S], 0, len(ps.byKind))
	for _, p := range ps.byKind {
		if len(p.ready) > 0 {
			pools = append(pools, p)
		}
	}
	slices.SortFunc(pools, func(x, y *pool[S]) int { return x.Use.Last.Compare(y.Use.Last) })
	for _, p := range pools {
		if s := ps.take(p); s != none {
			return s
		}
	}
	return none
}

// Add puts a sandbox into its pool.
func (ps *Pools[S]) Add(k Kind, s S) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	p := ps.of(k)
	p.ready = append(p.ready, s)
}

// Forget takes a sandbox out of its pool, if it is in one.
func (ps *Pools[S]) Forget(k Kind, s S) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if p := ps.byKind[k]; p != nil {
		p.ready = slices.DeleteFunc(p.ready, func(o S) bool { return o == s })
	}
}

// Filling records that a sandbox is being created for a pool. Filled records the outcome.
func (ps *Pools[S]) Filling(k Kind) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	ps.of(k).Filling++
}

// ErrEvicted means that a warm sandbox was evicted during its start, because its resources were needed.
var ErrEvicted = errors.New("the warm sandbox was evicted")

// Filled records the outcome of a fill. sourceGone means that the pool's image or checkpoint no longer exists.
func (ps *Pools[S]) Filled(k Kind, s S, at time.Time, sourceGone bool, err error) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	p := ps.of(k)
	p.Filling--
	p.Stale = p.Stale || sourceGone
	switch {
	case err == nil:
		p.tries = 0
		p.ready = append(p.ready, s)
	case errors.Is(err, ErrEvicted) || errors.Is(err, errdefs.ErrExhausted):
		p.RetryAt = at.Add(time.Second)
	default:
		p.RetryAt = at.Add(retry.After(p.tries + 3))
		p.tries++
	}
}

// Close deletes a pool if it is empty.
func (ps *Pools[S]) Close(k Kind) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if p := ps.byKind[k]; p != nil && len(p.ready)+p.Filling == 0 {
		delete(ps.byKind, k)
	}
}

// Restore restores the pool for a sandbox that was recovered after a restart. ready is whether the sandbox is warm.
func (ps *Pools[S]) Restore(k Kind, template types.TemplateID, at time.Time, ready bool) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	_, known := ps.byKind[k]
	p := ps.of(k)
	// Records do not show whether a size is the template's. Keep filling a pool that has warm sandboxes. For other pools, the next create
	// decides.
	p.Custom = !ready && (!known || p.Custom)
	if !ready && !at.Before(p.Use.Last) {
		p.template, p.Use.Last = template, at
	} else if p.Use.Last.IsZero() {
		p.Use.Last = at
	}
}

// ShiftTimes shifts the pools' times after a clock step.
func (ps *Pools[S]) ShiftTimes(d time.Duration) {
	moved := func(t time.Time) time.Time {
		if t.IsZero() {
			return t
		}
		return t.Add(d)
	}
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for _, p := range ps.byKind {
		p.RetryAt, p.Use.Last = moved(p.RetryAt), moved(p.Use.Last)
	}
}

// Observe returns the state of all pools.
func (ps *Pools[S]) Observe() []PoolState {
	ps.mu.RLock()
	defer ps.mu.RUnlock()
	out := make([]PoolState, 0, len(ps.byKind))
	for k, p := range ps.byKind {
		s := p.PoolState
		s.Key = k
		for _, one := range p.ready {
			s.Ready = append(s.Ready, ps.ID(one))
		}
		out = append(out, s)
	}
	return out
}

// Count returns how many sandboxes are ready and how many are being created.
func (ps *Pools[S]) Count() (ready, filling int) {
	ps.mu.RLock()
	defer ps.mu.RUnlock()
	for _, p := range ps.byKind {
		ready += len(p.ready)
		filling += p.Filling
	}
	return ready, filling
}

// WithCapacity calls try. While that fails with ErrExhausted, it calls evict to stop one warm sandbox, until evict reports that this would not
// help.
func (ps *Pools[S]) WithCapacity(try func() error, evict func() bool) error {
	for pressed := false; ; {
		err := try()
		if !errors.Is(err, errdefs.ErrExhausted) {
			return err
		}
		if !pressed {
			pressed = true
			ps.short.Add(1)
			defer ps.short.Add(-1)
		}
		if !evict() {
			return err
		}
	}
}

// Waiting returns how many callers are waiting for warm sandboxes to be evicted.
func (ps *Pools[S]) Waiting() int { return int(ps.short.Load()) }
