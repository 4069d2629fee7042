package cpusched

import (
	"maps"
	"slices"
	"time"
)

const (
	// minRate is the number of CPUs below which the guests do not compete with each other.
	minRate = 0.1
	// The scheduler rests after calmTime without contention, and later with many guests, because it writes a weight for each.
	calmTime         = 2 * time.Second
	calmTimePerGuest = 5 * time.Millisecond
	// smoothing is the weight of the last check in the node's contention.
	smoothing = 0.2
)

// load is what the checks know about the node. Only Run's goroutine writes it.
type load struct {
	// total is the CPU time of all guests at checkedAt, and rate the number of CPUs that they used before that.
	total     time.Duration
	checkedAt time.Time
	rate      float64
	// contendedAt is the last check that found the node contended.
	contendedAt time.Time
	ticks       int
	// bursting counts the guests that run without a turn now, and recent those that did before the last check.
	bursting, recent int
	// extra is the number of turns beyond one per CPU.
	extra int
	// topShare is the greatest share of a guest while every busy guest has a turn, and otherwise 0.
	topShare   float64
	contention float64
	interval   interval
}

// interval has the sums since the last check.
type interval struct {
	// inTurns and outOfTurn are the CPU time of running guests, and of waiting ones that take turns.
	inTurns, outOfTurn time.Duration
	// turns and waited are wall-clock times.
	turns, waited time.Duration
	queued        bool
}

func (i *interval) add(g *guest, used time.Duration) {
	switch {
	case g.state == running:
		i.inTurns += used
	case g.state == waiting && g.takesTurns:
		i.outOfTurn += used
	}
}

// measure updates the rate, and reports whether the guests compete for a saturated host.
func (s *Scheduler) measure(now time.Time) bool {
	total := s.host.CPUTime("")
	s.mu.Lock()
	s.rate = float64(total-s.total) / float64(now.Sub(s.checkedAt))
	s.total, s.checkedAt = total, now
	s.forget()
	s.mu.Unlock()
	return s.rate >= minRate && s.host.Saturated()
}

// becameContended reports whether several guests compete for the CPUs. What they have just used is their first burst.
func (s *Scheduler) becameContended(now time.Time) bool {
	if !s.measure(now) {
		return false
	}
	readings := s.read(func(int, *guest) bool { return true })
	s.mu.Lock()
	defer s.mu.Unlock()
	s.now, s.contendedAt = s.checkedAt, s.checkedAt
	var most, total time.Duration
	for i := range readings {
		used, passed := readings[i].advance(s.now)
		if passed > 2*CheckInterval {
			used = 0
		}
		g := readings[i].guest
		g.burst, g.recent = used, used
		most, total = max(most, used), total+used
	}
	s.divide(false)
	return most < total*9/10
}

// staysContended adapts the scheduler to the last interval, and reports whether it is still needed.
func (s *Scheduler) staysContended(now time.Time) bool {
	saturated, intact := s.measure(now), s.host.Contended(true)
	s.mu.Lock()
	defer s.mu.Unlock()
	past := s.interval
	s.interval = interval{}
	if busy := s.divide(!past.queued && s.bursting <= s.cpus); saturated && (busy > 1 || past.queued) {
		s.contendedAt = s.checkedAt
	}
	s.contention += smoothing * (float64(past.waited)/float64(max(1, past.waited+past.turns)) - s.contention)
	// Waiting guests get the CPU time that the turns leave, for example while they wait for the disk. More turns use it better.
	switch step := max(1, s.cpus/8); {
	case 4*past.outOfTurn > past.inTurns:
		s.extra = min(s.extra+step, 3*s.cpus)
	case 16*past.outOfTurn <= past.inTurns:
		s.extra = max(s.extra-step, 0)
	}
	if !intact {
		for _, g := range s.all {
			g.written = unknownWeight
		}
	}
	return s.checkedAt.Sub(s.contendedAt) < calmTime+time.Duration(len(s.all))*calmTimePerGuest
}

// divide computes the shares of the guests that want a CPU, and returns their number. If all of them have turns, their weights follow the
// shares. It requires mu.
func (s *Scheduler) divide(allRun bool) (guests int) {
	weights := map[*project]int64{}
	for _, g := range s.all {
		if g.wantsCPU() {
			weights[g.project] += g.milliCPU
			guests++
		}
	}
	s.topShare, s.recent = 0, 0
	for _, g := range s.all {
		if g.recent > noticeable && g.state == unqueued {
			s.recent++
		}
		if g.recent = 0; !g.wantsCPU() {
			continue
		}
		share := float64(s.cpus) / float64(len(weights)) * float64(g.milliCPU) / float64(weights[g.project])
		if share < 0.9*g.share || share > 1.1*g.share { // each change costs a write
			g.share = share
		}
		if allRun {
			s.topShare = max(s.topShare, g.share)
		}
	}
	return guests
}

// forget drops the accounts that have neither a cgroup nor a debt. It requires mu.
func (s *Scheduler) forget() {
	s.all = slices.DeleteFunc(s.all, func(g *guest) bool {
		if g.exists || g.operations > 0 || g.debt() > 0 {
			return false
		}
		g.project.members--
		delete(s.guests, g.id)
		return true
	})
	maps.DeleteFunc(s.projects, func(_ string, p *project) bool { return p.members == 0 && p.vtime <= s.clock.floor })
}
