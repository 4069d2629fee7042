package cpusched

import (
	"context"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// CheckInterval is how often Run checks whether the node is contended.
const CheckInterval = 500 * time.Millisecond

const (
	// The weights of guests that may run and of those that wait. They are the extremes of cgroup v2.
	highWeight = 100_000
	lowWeight  = 2
	// In a project that yields, yieldFactor divides the weights of bursts and requests, and its square those of regular turns.
	yieldFactor = 4
	// unknownWeight is the weight of a cgroup that someone else has written.
	unknownWeight = -1

	// Guests without a turn or a burst are read every scanInterval, but at most scansPerCPU of them per CPU and tick.
	scanInterval = 100 * time.Millisecond
	scansPerCPU  = 16
)

// Run schedules the guests until ctx is done, and then gives them their own weights. While the node is not contended, it reads one counter
// per CheckInterval.
func (s *Scheduler) Run(ctx context.Context) {
	checks := time.NewTicker(CheckInterval)
	defer checks.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-checks.C:
		}
		if s.becameContended(time.Now()) {
			s.schedule(ctx, checks.C)
		}
	}
}

// schedule gives out turns until the node is no longer contended.
func (s *Scheduler) schedule(ctx context.Context, checks <-chan time.Time) {
	s.host.Contended(true)
	s.active.Store(true)
	defer s.rest()
	ticks := time.NewTicker(tick)
	defer ticks.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticks.C:
			s.step(time.Now())
		case <-checks:
			if !s.staysContended(time.Now()) {
				return
			}
		}
	}
}

// reading is a guest's CPU time, and weightChange a weight to write.
type (
	reading struct {
		guest       *guest
		id          types.SandboxID
		incarnation int
		total       time.Duration
	}
	weightChange struct {
		id     types.SandboxID
		weight int64
	}
)

// read reads the CPU times of the guests that pick selects. pick runs under mu.
func (s *Scheduler) read(pick func(i int, g *guest) bool) []reading {
	var out []reading
	s.mu.Lock()
	for i, g := range s.all {
		if g.exists && pick(i, g) {
			out = append(out, reading{guest: g, id: g.id, incarnation: g.number})
		}
	}
	s.mu.Unlock()
	for i := range out {
		out[i].total = s.host.CPUTime(out[i].id)
	}
	return out
}

// advance stores a reading. It returns the CPU time and the time since the previous one. It requires mu.
func (r *reading) advance(now time.Time) (used, passed time.Duration) {
	g := r.guest
	if g.number != r.incarnation || r.total == 0 {
		return 0, 0
	}
	if !g.readAt.IsZero() {
		used, passed = max(0, r.total-g.reading), now.Sub(g.readAt)
	}
	g.reading, g.readAt = r.total, now
	return used, passed
}

// step is one tick.
func (s *Scheduler) step(now time.Time) {
	s.ticks++
	readings := s.read(func(i int, g *guest) bool {
		period := max(int(scanInterval/tick), len(s.all)/(scansPerCPU*s.cpus))
		return g.state == running || g.state == unqueued && (g.wantsCPU() || g.unconfirmed > 0) || g.readAt.IsZero() || (i+s.ticks)%period == 0
	})
	s.mu.Lock()
	elapsed := min(now.Sub(s.now), CheckInterval) // the guard ends the waits if this process is stopped
	s.now = now
	for i := range readings {
		if used, passed := readings[i].advance(now); passed > 0 {
			s.book(readings[i].guest, used, passed)
		}
	}
	s.decide(elapsed)
	changes := s.changes(s.weight)
	s.mu.Unlock()
	s.write(changes)
}

// book accounts for the CPU time that a guest has used. It requires mu.
func (s *Scheduler) book(g *guest, used, passed time.Duration) {
	g.charge(used)
	s.interval.add(g, used)
	if g.state == waiting {
		return
	}
	if g.quiet++; used > max(noticeable, passed/20) {
		g.waited, s.interval.waited = g.waited+g.unconfirmed, s.interval.waited+g.unconfirmed
		g.quiet, g.unconfirmed = 0, 0
	} else if s.idle(g) {
		g.unconfirmed = 0
	}
	if g.state == running {
		g.load += (float64(used)/float64(passed) - g.load) / 2
		return
	}
	// The bucket leaks half of what the guest could get, so it fills only if the guest takes all that it is given.
	leak := time.Duration(s.available(g) / 2 * float64(passed))
	g.burst, g.recent = max(0, g.burst-leak)+used, g.recent+used
}

// weight returns the weight that a guest should have. It requires mu.
func (s *Scheduler) weight(g *guest) int64 {
	regular, yield := g.state == running && g.turn == regularTurn, 1.0
	if g.project.yields {
		yield = yieldFactor
	}
	part := 1.0
	switch {
	case g.state == waiting:
		part = s.trickle(g)
	case regular && s.topShare > 0 && g.share > 0:
		part = g.share / s.topShare
	case regular: // extra turns must not take from those that go first
		part = float64(s.cpus) / float64(s.cpus+s.extra) / (yield * yield)
	case g.wantsCPU() && g.operations == 0 && (g.state == unqueued || g.turn == requestTurn):
		part = 1 / yield
	}
	return max(lowWeight, int64(highWeight*part))
}

// trickle returns how much of a CPU a guest gets while it waits. Containers and VMs get half of their share that way, because short time
// slices cost them little, and users notice when a VM freezes.
func (*Scheduler) trickle(g *guest) float64 {
	if g.takesTurns {
		return 0
	}
	return min(1, g.share) / 2
}

// changes returns the weights to write, the highest first. want returns 0 for a guest's own weight. It requires mu.
func (s *Scheduler) changes(want func(*guest) int64) []weightChange {
	var out []weightChange
	for _, g := range s.all {
		if w := want(g); g.exists && w != g.written {
			if g.written = w; w == 0 {
				w = g.milliCPU
			}
			out = append(out, weightChange{g.id, w})
		}
	}
	slices.SortStableFunc(out, func(a, b weightChange) int { return int(b.weight - a.weight) })
	return out
}

func (s *Scheduler) write(changes []weightChange) {
	for _, c := range changes {
		s.host.SetWeight(c.id, c.weight)
	}
}

// rest gives all guests their own weights, and cancels all debts.
func (s *Scheduler) rest() {
	s.active.Store(false)
	s.mu.Lock()
	changes := s.changes(func(*guest) int64 { return 0 })
	for _, g := range s.all {
		g.position, g.unconfirmed, g.vtime = position{}, 0, 0
	}
	for _, p := range s.projects {
		p.vtime, p.clock = 0, clock{}
	}
	s.clock, s.load = clock{}, load{}
	s.mu.Unlock()
	s.write(changes)
	s.host.Contended(false)
}
