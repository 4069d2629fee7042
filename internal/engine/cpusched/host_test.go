package cpusched

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
)

// simStep is the resolution of the simulated kernel, which gives out CPU time in slices.
const (
	simStep  = 5 * time.Millisecond
	simSlice = 1250 * time.Microsecond
)

// forever is more work than any test has time for.
const forever = 1000 * time.Hour

// simHost is a kernel that divides its CPUs among cgroups by their weights. It runs in a synctest bubble.
type simHost struct {
	*Scheduler

	stop func()

	mu            sync.Mutex
	cgroups       map[types.SandboxID]*simGuest
	list          []*simGuest
	used          time.Duration
	foreign       float64 // the CPUs that other programs use
	saturated     bool
	contended     bool
	reset         bool // the guard has restored the weights
	reads, writes int
}

// simGuest is a cgroup whose threads have work.
type simGuest struct {
	id      types.SandboxID
	tenant  engine.Tenant
	threads float64
	weight  int64
	work    time.Duration
	// used is the CPU time of all its cgroups, and counter that of the current one.
	used, counter time.Duration
	// stalled is how long it has had work and hardly any CPU, and longest the maximum of that.
	stalled, longest time.Duration
	rate             float64
	// owed is the part of its rate that does not fill a time slice yet.
	owed time.Duration
}

func newSimHost(cpus int) *simHost {
	h := &simHost{cgroups: map[types.SandboxID]*simGuest{}}
	h.Scheduler = New(h, cpus)
	return h
}

func simulate(t *testing.T, cpus int, test func(t *testing.T, h *simHost)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		t.Helper()
		h := newSimHost(cpus)
		ctx, cancel := context.WithCancel(t.Context())
		var running sync.WaitGroup
		running.Go(func() { h.Run(ctx) })
		h.stop = func() { cancel(); running.Wait() }
		defer h.stop()
		<-time.After(time.Millisecond) // so that no step of the kernel coincides with a tick
		synctest.Wait()
		test(t, h)
	})
}

func (h *simHost) CPUTime(id types.SandboxID) time.Duration {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.reads++; id == "" {
		return h.used
	}
	if g := h.cgroups[id]; g != nil {
		return g.counter
	}
	return 0
}

func (h *simHost) SetWeight(id types.SandboxID, weight int64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.writes++; h.cgroups[id] != nil {
		h.cgroups[id].weight = max(weight, 10) // the least of cgroup v2
	}
}

func (h *simHost) Saturated() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.saturated
}

func (h *simHost) Contended(contended bool) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	intact := !h.reset
	h.contended, h.reset = contended, false
	return intact
}

// add creates n single-threaded gVisor guests with one vCPU and that much work each.
func (h *simHost) add(project string, n int, work time.Duration) (added []*simGuest) {
	for range n {
		g := &simGuest{tenant: engine.Tenant{Project: project, MilliCPU: 1000, TakesTurns: true}, threads: 1, work: work}
		g.owed = time.Duration(len(h.list)) * 37 * time.Microsecond % simSlice
		g.id = types.SandboxID(fmt.Sprint(project, len(h.list), "-", time.Now().UnixNano()))
		h.create(g)
		added = append(added, g)
	}
	return added
}

// create creates or resizes a guest's cgroup.
func (h *simHost) create(g *simGuest) {
	h.mu.Lock()
	if h.cgroups[g.id] == nil {
		h.cgroups[g.id], h.list, g.counter = g, append(h.list, g), time.Microsecond
	}
	g.weight = g.tenant.MilliCPU
	h.mu.Unlock()
	h.Created(g.id, g.tenant.MilliCPU)
	h.Assign(g.id, g.tenant)
}

func (h *simHost) remove(g *simGuest) {
	h.mu.Lock()
	delete(h.cgroups, g.id)
	h.list = slices.DeleteFunc(h.list, func(o *simGuest) bool { return o == g })
	h.mu.Unlock()
	h.Removed(g.id)
}

// run lets time pass. each is called after every step.
func (h *simHost) run(d time.Duration, each ...func()) {
	for ; d > 0; d -= simStep {
		h.divideCPUs()
		<-time.After(simStep)
		synctest.Wait() // tests read what the scheduler has written, without mu
		for _, f := range each {
			f()
		}
	}
}

// finish returns how long a guest needs for more work.
func (h *simHost) finish(g *simGuest, work time.Duration) time.Duration {
	began := time.Now()
	for goal := g.used + work; g.used < goal; {
		h.run(simStep)
	}
	return time.Since(began)
}

// divideCPUs gives each guest CPU time by its weight, and passes on what its threads cannot use.
func (h *simHost) divideCPUs() {
	h.mu.Lock()
	defer h.mu.Unlock()
	var busy []*simGuest
	var threads, weights float64
	for _, g := range h.list {
		if g.work > 0 {
			busy, threads, weights = append(busy, g), threads+g.threads, weights+float64(g.weight)
			g.rate = 0
		}
	}
	free := float64(h.cpus) - h.foreign
	h.saturated = threads > free
	for capped := true; capped; {
		capped = false
		for _, g := range busy {
			if g.rate == 0 && free*float64(g.weight)/weights >= g.threads {
				g.rate, free, weights, capped = g.threads, free-g.threads, weights-float64(g.weight), true
			}
		}
	}
	for _, g := range busy {
		if g.rate == 0 {
			g.rate = free * float64(g.weight) / weights
		}
		g.owed += time.Duration(g.rate * float64(simStep))
		got := min(g.work, g.owed.Truncate(simSlice))
		g.owed %= simSlice
		g.work, g.used, g.counter, h.used = g.work-got, g.used+got, g.counter+got, h.used+got
		if g.stalled += simStep; g.rate > 0.005 {
			g.stalled = 0
		}
		g.longest = max(g.longest, g.stalled)
	}
}

// concurrency returns how many guests get a noticeable part of a CPU.
func (h *simHost) concurrency() (n int) {
	for _, g := range h.list {
		if g.work > 0 && g.rate > 0.01 {
			n++
		}
	}
	return n
}

func usedBy(guests ...*simGuest) (sum time.Duration) {
	for _, g := range guests {
		sum += g.used
	}
	return sum
}

// measureShares returns the CPUs that each group uses during d.
func (h *simHost) measureShares(d time.Duration, groups [][]*simGuest, each ...func()) []float64 {
	shares := make([]float64, len(groups))
	for i, group := range groups {
		shares[i] = -usedBy(group...).Seconds()
	}
	h.run(d, each...)
	for i, group := range groups {
		shares[i] = (shares[i] + usedBy(group...).Seconds()) / d.Seconds()
	}
	return shares
}
