// Package cpusched divides the CPUs of a contended node among its guests, by changing their cgroup weights.
//
// Busy guests take turns, about as many at a time as the host has CPUs. Two levels of fair queuing order the turns: projects get equal
// shares, and their guests get shares by vCPU. A guest that uses little CPU time needs no turn. docs/decisions/cpu-weights.md has the reasons.
//
// The package does no I/O itself. Scheduler.mu guards all state, and is never held during a call of the Host.
package cpusched

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
)

// Host reads and changes the guests' cgroups. Weights are in millicores.
type Host interface {
	// CPUTime returns the CPU time of a guest, or of all guests if id is empty. It returns 0 if the cgroup does not exist.
	CPUTime(id types.SandboxID) time.Duration
	// SetWeight sets a guest's weight. It does nothing if the cgroup does not exist.
	SetWeight(id types.SandboxID, milliCPU int64)
	// Saturated reports whether the CPUs were hardly idle since the last call, and threads wait for them.
	Saturated() bool
	// Contended is called with true before the first weight changes, and then at every check. It is called with false after the last
	// guest has its own weight again. It returns false if the weights are no longer those that were set.
	Contended(contended bool) (intact bool)
}

// Scheduler implements engine.CPUScheduler. It is safe for concurrent use, but only one goroutine may call Run.
type Scheduler struct {
	host Host
	cpus int
	// active means that the node is contended, and that guests have the scheduler's weights.
	active atomic.Bool

	mu       sync.Mutex
	guests   map[types.SandboxID]*guest
	all      []*guest
	projects map[string]*project
	clock    clock // of the projects
	// now is the time of the last tick.
	now time.Time
	load
}

// New returns a Scheduler for a host with that many CPUs.
func New(host Host, cpus int) *Scheduler {
	return &Scheduler{host: host, cpus: cpus, guests: map[types.SandboxID]*guest{}, projects: map[string]*project{}}
}

// Created reports that a guest's cgroup was created or given its own weight again.
func (s *Scheduler) Created(id types.SandboxID, milliCPU int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	g := s.find(id)
	g.exists, g.milliCPU, g.written = true, max(1, milliCPU), unknownWeight
}

// Assign implements engine.CPUScheduler.
func (s *Scheduler) Assign(id types.SandboxID, t engine.Tenant) {
	adopted := s.host.CPUTime(id) > 0
	s.mu.Lock()
	defer s.mu.Unlock()
	g := s.find(id)
	g.exists, g.milliCPU, g.takesTurns = g.exists || adopted, max(1, t.MilliCPU), t.TakesTurns
	if g.project.name != t.Project {
		g.project.members--
		s.join(g, t.Project)
	}
}

// Removed reports that a guest's cgroup is gone. Its debt outlasts the cgroup, and so a pause.
func (s *Scheduler) Removed(id types.SandboxID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if g := s.guests[id]; g != nil {
		g.exists, g.incarnation = false, incarnation{number: g.number + 1}
	}
}

// Prioritize implements engine.Prioritizer. The guest's cgroup need not exist yet, and calls can be nested.
func (s *Scheduler) Prioritize(id types.SandboxID, phase engine.Phase) (end func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	g := s.find(id)
	g.beginOperation(phase)
	return sync.OnceFunc(func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		g.endOperation(phase)
	})
}

// Requested implements engine.CPUScheduler.
func (s *Scheduler) Requested(id types.SandboxID) {
	if !s.active.Load() {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if g := s.guests[id]; g != nil {
		g.request = requestTime
	}
}

// Waiting reports whether a guest waits for a turn.
func (s *Scheduler) Waiting(id types.SandboxID) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	g := s.guests[id]
	return g != nil && g.state == waiting
}

// Waited implements engine.CPUScheduler.
func (s *Scheduler) Waited(id types.SandboxID) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	if g := s.guests[id]; g != nil {
		return g.waited
	}
	return 0
}

// Contention implements engine.CPUScheduler.
func (s *Scheduler) Contention() float64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.contention
}

// find returns a guest, which it adds if necessary. It requires mu.
func (s *Scheduler) find(id types.SandboxID) *guest {
	g := s.guests[id]
	if g == nil {
		g = &guest{id: id, milliCPU: milliPerCPU}
		s.guests[id], s.all = g, append(s.all, g)
		s.join(g, "")
	}
	return g
}

// join adds a guest to a project, without debt or credit. It requires mu.
func (s *Scheduler) join(g *guest, name string) {
	p := s.projects[name]
	if p == nil {
		p = &project{name: name, vtime: s.clock.now}
		s.projects[name] = p
	}
	p.members++
	g.project, g.vtime = p, p.clock.now
}
