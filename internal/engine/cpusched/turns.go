package cpusched

import (
	"cmp"
	"math"
	"slices"
	"time"
)

// turnKind is the reason for a turn.
type turnKind uint8

const (
	// regularTurn is a guest's share.
	regularTurn turnKind = iota
	// operationTurn and requestTurn go first, and together occupy at most a third of the CPUs.
	operationTurn
	requestTurn
	// overdueTurn bounds the wait of a guest whose share is tiny, or that is in debt.
	overdueTurn
)

const (
	// tick is the interval of decisions while the node is contended.
	tick = 20 * time.Millisecond
	// turnTime is long enough to amortize the caches that a guest refills.
	turnTime = 160 * time.Millisecond
	// requestTime is enough CPU time for a file operation or a trivial command.
	requestTime = 60 * time.Millisecond
	// maxWait is when a waiting guest becomes due for an overdueTurn.
	maxWait = 8 * time.Second

	// A guest runs without a turn until its burst is full, or until it owes maxDebt.
	maxBurst = 120 * time.Millisecond
	minBurst = 30 * time.Millisecond
	maxDebt  = 200 * time.Millisecond
	// maxCredit is how far a guest that has left its share unused can be behind.
	maxCredit = 200 * time.Millisecond
	// maxLead is the lead up to which a guest's operations and requests go first.
	maxLead = time.Second
	// A project's limits are per CPU of the host. With more debt, its guests run only in their turns.
	maxProjectDebt   = 500 * time.Millisecond
	maxProjectCredit = 100 * time.Millisecond

	// noticeable is more than an idle guest uses between two readings.
	noticeable = time.Millisecond
	// A guest with the high weight is idle if it uses nothing while it could have had idleAfter, and for at least minQuietTicks.
	idleAfter     = 10 * time.Millisecond
	minQuietTicks = 2
)

// occupancy counts the CPUs that turns occupy.
type occupancy struct {
	regular         float64
	urgent, overdue int
}

// decide ends and starts turns, after the tick's readings are booked. It requires mu.
func (s *Scheduler) decide(elapsed time.Duration) {
	var taken occupancy
	var queue []*guest
	allowance, bursting := s.allowance(), 0
	for _, g := range s.all {
		s.update(g, allowance)
		p := g.project
		g.vtime = max(g.vtime, p.clock.floor-maxCredit)
		p.latest = max(p.latest, g.vtime)
		if !g.wantsCPU() {
			continue
		}
		p.milliCPU += g.milliCPU
		switch g.state {
		case unqueued:
			bursting++
		case running:
			taken.add(g)
		case waiting:
			queue = append(queue, g)
			taken.regular += s.trickle(g)
		}
	}
	s.bursting = bursting
	s.startUrgent(queue, &taken)
	for _, g := range queue {
		if g.state == waiting {
			g.project.queue = append(g.project.queue, g)
		}
	}
	s.startRegular(&taken)
	s.countWaits(queue, elapsed, taken)
	s.chooseYielding()
	s.advanceClocks()
}

func (o *occupancy) add(g *guest) {
	switch g.turn {
	case regularTurn:
		o.regular += float64(g.slots())
		g.project.slots += g.slots()
	case operationTurn, requestTurn:
		o.urgent += g.slots()
	case overdueTurn:
		o.overdue++
	}
}

// allowance returns the size of a burst. It shrinks while many guests burst at once, because they would slow each other down.
func (s *Scheduler) allowance() time.Duration {
	return max(minBurst, maxBurst*time.Duration(2*s.cpus)/time.Duration(max(s.bursting, s.recent/2, 2*s.cpus)))
}

// update moves a guest into or out of the queue.
func (s *Scheduler) update(g *guest, allowance time.Duration) {
	if g.state == running && s.turnIsOver(g) {
		g.busy = g.quiet == 0
		if g.burst = 0; g.busy {
			g.burst = maxBurst
		}
		if s.idle(g) {
			g.request = 0
		}
		g.state, g.since = waiting, s.now
	}
	solvent := s.solvent(g.project) && (g.debt() < maxDebt || g.stopped > 0)
	switch {
	case g.state == unqueued && g.burst > noticeable && (g.burst >= allowance || !solvent):
		g.state, g.since = waiting, s.now
	case g.state == waiting && g.burst < minBurst && solvent:
		g.state, g.since, g.quiet = unqueued, s.now, 0
	}
}

func (s *Scheduler) turnIsOver(g *guest) bool {
	age := s.now.Sub(g.since) + tick/2
	switch g.turn {
	case operationTurn:
		if g.operations == 0 {
			g.quiet = max(g.quiet, 1) // whether the guest itself has work is unknown
			return true
		}
	case requestTurn:
		if g.request == 0 {
			return true
		}
	case overdueTurn:
		return g.quiet == 0 || s.idle(g)
	case regularTurn:
	}
	return s.idle(g) || age >= turnTime && g.quiet == 0
}

// available returns the number of CPUs that a guest can expect while it does not wait.
func (s *Scheduler) available(g *guest) float64 {
	part := 1.0
	if g.written > lowWeight {
		part = float64(g.written) / highWeight
	}
	return part * max(s.rate, minRate) / float64(max(s.bursting, s.recent)+s.cpus)
}

func (s *Scheduler) idle(g *guest) bool {
	return g.quiet >= minQuietTicks && float64(g.quiet)*float64(tick)*s.available(g) >= float64(idleAfter)
}

func (s *Scheduler) solvent(p *project) bool {
	return p.vtime-s.clock.floor < maxProjectDebt*time.Duration(s.cpus)
}

// startUrgent starts the turns that go first, for the guests that have waited longest.
func (s *Scheduler) startUrgent(queue []*guest, taken *occupancy) {
	var due []*guest
	for _, g := range queue {
		if g.operations > 0 || g.request > 0 || s.now.Sub(g.since) >= maxWait {
			due = append(due, g)
		}
	}
	slices.SortStableFunc(due, func(a, b *guest) int { return a.since.Compare(b.since) })
	for _, g := range due {
		may := taken.urgent < max(1, s.cpus/3) && s.solvent(g.project) && (g.lead() < maxLead || g.stopped > 0)
		switch {
		case may && g.operations > 0:
			s.start(g, operationTurn, taken)
		case may && g.request > 0:
			s.start(g, requestTurn, taken)
		case taken.overdue < s.cpus && s.now.Sub(g.since) >= maxWait:
			s.start(g, overdueTurn, taken)
		}
	}
}

// startRegular fills the free CPUs. Each goes to the project, and then to the guest, that has had the least.
func (s *Scheduler) startRegular(taken *occupancy) {
	expected := func(p *project) time.Duration { return p.vtime + time.Duration(p.slots)*turnTime }
	for taken.regular+0.5 <= float64(s.cpus+s.extra) {
		var next *project
		for _, p := range s.projects {
			if len(p.queue) > 0 && (next == nil || cmp.Or(cmp.Compare(expected(p), expected(next)), cmp.Compare(p.name, next.name)) < 0) {
				next = p
			}
		}
		if next == nil {
			return
		}
		first := 0
		for i, g := range next.queue {
			if g.rank() < next.queue[first].rank() {
				first = i
			}
		}
		s.start(next.queue[first], regularTurn, taken)
		next.queue = slices.Delete(next.queue, first, first+1)
	}
}

func (s *Scheduler) start(g *guest, kind turnKind, taken *occupancy) {
	g.state, g.since, g.turn, g.quiet = running, s.now, kind, 0
	taken.add(g)
}

// countWaits books a tick for the guests that still wait.
func (s *Scheduler) countWaits(queue []*guest, elapsed time.Duration, taken occupancy) {
	for _, g := range queue {
		if g.state != waiting {
			continue
		}
		lost := time.Duration(float64(elapsed) * (1 - s.trickle(g)))
		if g.busy {
			g.waited += lost
			s.interval.waited += lost
		} else {
			g.unconfirmed += lost
		}
		s.interval.queued = true
	}
	s.interval.turns += time.Duration(float64(elapsed) * (taken.regular + float64(taken.urgent+taken.overdue)))
}

// chooseYielding marks the projects that are ahead of one whose busy guests all have a turn. More turns cannot give that project its share,
// so the others get lower weights.
func (s *Scheduler) chooseYielding() {
	behind := time.Duration(math.MaxInt64)
	for _, p := range s.projects {
		if p.slots > 0 && len(p.queue) == 0 {
			behind = min(behind, p.vtime)
		}
	}
	for _, p := range s.projects {
		p.yields = p.vtime-maxProjectCredit*time.Duration(s.cpus)/2 > behind
	}
}

// advanceClocks advances the clocks of both levels. Where nobody waits, nobody is in debt.
func (s *Scheduler) advanceClocks() {
	var total, latest, active time.Duration
	var first *project
	for _, p := range s.projects {
		p.vtime = max(p.vtime+p.total, s.clock.floor-maxProjectCredit*time.Duration(s.cpus))
		total, latest = total+p.total, max(latest, p.vtime)
		least := p.latest
		for _, g := range p.queue {
			least = min(least, g.vtime)
		}
		p.clock.advance(p.used*milliPerCPU/time.Duration(max(p.milliCPU, milliPerCPU)), least, maxDebt)
		if p.milliCPU > 0 {
			active++
		}
		if len(p.queue) > 0 && (first == nil || p.vtime < first.vtime) {
			first = p
		}
		p.tally = tally{queue: p.queue[:0]}
	}
	if first != nil {
		latest = first.vtime
	}
	s.clock.advance(total/max(active, 1), latest, maxProjectCredit*time.Duration(s.cpus))
}
