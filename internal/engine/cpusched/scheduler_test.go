package cpusched

import (
	"math"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/engine"
)

// settleTime is enough for the scheduler to notice contention, and for every guest's first burst.
const settleTime = 10 * time.Second

// longestWait is the limit that the manual states.
const longestWait = 10 * time.Second

func wantShares(t *testing.T, got []float64, want ...float64) {
	t.Helper()
	for i := range want {
		if math.Abs(got[i]-want[i]) > 0.08*want[i] {
			t.Errorf("the groups use %.3f CPUs, want %.3f", got, want)
			return
		}
	}
}

func TestBusyGuestsTakeTurns(t *testing.T) {
	for _, cpus := range []int{1, 2, 16} {
		simulate(t, cpus, func(t *testing.T, h *simHost) {
			t.Helper()
			guests := h.add("a", 20*cpus, forever)
			h.run(settleTime)
			most := 0
			shares := h.measureShares(time.Minute, [][]*simGuest{guests, guests[:1], guests[len(guests)-1:]}, func() { most = max(most, h.concurrency()) })
			wantShares(t, shares, float64(cpus), 0.05, 0.05)
			if most > cpus {
				t.Errorf("%d guests ran at once on %d CPUs", most, cpus)
			}
		})
	}
}

// While all guests run at once, each gets so little that it looks idle.
func TestTurnsBeginInACrowd(t *testing.T) {
	simulate(t, 2, func(t *testing.T, h *simHost) {
		t.Helper()
		h.foreign = 1.3
		h.add("a", 60, forever)
		h.run(settleTime)
		if n := h.concurrency(); n > 2 {
			t.Errorf("%d guests run at once", n)
		}
	})
}

func TestProjectsGetEqualShares(t *testing.T) {
	for _, turns := range []bool{true, false} {
		simulate(t, 2, func(t *testing.T, h *simHost) {
			t.Helper()
			groups := [][]*simGuest{h.add("many", 60, forever), h.add("few", 3, forever), h.add("one", 1, forever)}
			for _, g := range groups[0] {
				g.tenant.TakesTurns = turns
				h.create(g)
			}
			h.run(settleTime)
			wantShares(t, h.measureShares(time.Minute, groups), 2.0/3, 2.0/3, 2.0/3)
		})
	}
}

// A project with one guest always has a turn, so more turns cannot make up for what the other project takes beside it.
func TestSmallProjectRetainsItsShare(t *testing.T) {
	for name, work := range map[string]time.Duration{"extra turns": forever, "bursts": 25 * time.Millisecond} {
		simulate(t, 2, func(t *testing.T, h *simHost) {
			t.Helper()
			one, many := h.add("one", 1, forever), h.add("many", 30, work)
			for _, g := range many {
				g.threads = 0.3
			}
			r := rand.New(rand.NewPCG(1, 2))
			wake := func() {
				if g := many[r.IntN(len(many))]; g.work == 0 {
					g.work = work
					h.Requested(g.id)
				}
			}
			h.foreign = 0.8
			h.run(settleTime, wake)
			if got := h.measureShares(time.Minute, [][]*simGuest{one}, wake)[0]; got < 0.54 {
				t.Errorf("beside %s, it gets %.2f of 1.2 CPUs", name, got)
			}
		})
	}
}

func TestUnusedShareGoesToOthers(t *testing.T) {
	simulate(t, 8, func(t *testing.T, h *simHost) {
		t.Helper()
		groups := [][]*simGuest{h.add("many", 60, forever), h.add("few", 12, forever), h.add("one", 1, forever)}
		h.run(settleTime)
		wantShares(t, h.measureShares(time.Minute, groups), 3.5, 3.5, 1)
	})
}

func TestGuestsGetSharesByVCPU(t *testing.T) {
	// With one guest of each size, every guest has a turn all the time.
	for _, c := range []struct{ cpus, each int }{{4, 8}, {4, 1}, {2, 5}} {
		simulate(t, c.cpus, func(t *testing.T, h *simHost) {
			t.Helper()
			groups := [][]*simGuest{h.add("a", c.each, forever), h.add("a", c.each, forever), h.add("a", c.each, forever)}
			for i, group := range groups {
				for _, g := range group {
					g.tenant.MilliCPU, g.threads = 1000<<i, float64(int(1)<<i)
					h.create(g)
				}
			}
			h.run(settleTime)
			unit := float64(c.cpus) / 7
			wantShares(t, h.measureShares(2*time.Minute, groups), unit, 2*unit, 4*unit)
		})
	}
}

func TestShortCommandsOvertake(t *testing.T) {
	for _, project := range []string{"a", "other"} {
		simulate(t, 2, func(t *testing.T, h *simHost) {
			t.Helper()
			h.add("a", 64, forever)
			idle := h.add(project, 1, 0)[0]
			h.run(settleTime)
			for range 50 {
				idle.work = 15 * time.Millisecond
				if took := h.finish(idle, idle.work); took > 50*time.Millisecond {
					t.Fatalf("15 ms of work in project %s took %v", project, took)
				}
				h.run(time.Second)
			}
			if waited := h.Waited(idle.id); waited > 0 {
				t.Errorf("it has waited %v", waited)
			}
		})
	}
}

// An agent that runs short commands faster than its share allows is slowed down evenly, and never waits for a whole round.
func TestFrequentCommandsWaitBriefly(t *testing.T) {
	simulate(t, 2, func(t *testing.T, h *simHost) {
		t.Helper()
		h.add("a", 100, forever)
		agent := h.add("a", 1, 0)[0]
		h.run(settleTime)
		for range 100 {
			h.Requested(agent.id)
			agent.work = 40 * time.Millisecond
			if took := h.finish(agent, agent.work); took > 3*time.Second {
				t.Fatalf("40 ms of work took %v", took)
			}
			h.run(300 * time.Millisecond)
		}
	})
}

func TestWaitingGuestServesRequestsAndOperations(t *testing.T) {
	simulate(t, 2, func(t *testing.T, h *simHost) {
		t.Helper()
		guests := h.add("a", 100, forever)
		h.run(settleTime)
		for _, g := range guests[:10] {
			h.Requested(g.id)
			if took := h.finish(g, 15*time.Millisecond); took > 200*time.Millisecond {
				t.Errorf("a request took %v", took)
			}
		}
		for _, g := range guests[10:13] {
			end := h.Prioritize(g.id, engine.GuestStopped)
			if took := h.finish(g, 2*time.Second); took > 4*time.Second {
				t.Errorf("a save of 2 s took %v", took)
			}
			end()
		}
	})
}

func TestOperationsLeaveCPUsForGuests(t *testing.T) {
	for _, cpus := range []int{2, 24} {
		simulate(t, cpus, func(t *testing.T, h *simHost) {
			t.Helper()
			groups := [][]*simGuest{h.add("a", 2*cpus, forever), h.add("a", 8*cpus, forever)}
			for _, g := range groups[0] {
				defer h.Prioritize(g.id, engine.GuestStopped)()
			}
			h.run(settleTime)
			if share := h.measureShares(20*time.Second, groups)[0] / float64(cpus); share < 0.22 || share > 0.4 {
				t.Errorf("operations get %.2f of %d CPUs", share, cpus)
			}
		})
	}
}

// Each pattern runs in one guest beside 19 honest ones, and then in a project of ten such guests beside two honest projects.
func TestNoPatternGains(t *testing.T) {
	type pattern func(h *simHost, g *simGuest, r *rand.Rand) (eachStep func())
	sleeper := func(work, sleep time.Duration) pattern {
		return func(_ *simHost, g *simGuest, r *rand.Rand) func() {
			g.work = 0
			wake := time.Now().Add(time.Duration(r.Int64N(int64(sleep))))
			return func() {
				if g.work > 0 {
					wake = time.Now().Add(sleep)
				} else if time.Now().After(wake) {
					g.work = work
				}
			}
		}
	}
	for name, start := range map[string]pattern{
		"short sleeps": sleeper(10*time.Millisecond, 30*time.Millisecond),
		"full bursts":  sleeper(110*time.Millisecond, 300*time.Millisecond),
		"full turns":   sleeper(150*time.Millisecond, 50*time.Millisecond),
		"long sleeps":  sleeper(5*time.Second, 10*time.Second),
		"requests":     func(h *simHost, g *simGuest, _ *rand.Rand) func() { return func() { h.Requested(g.id) } },
		"endless operation": func(h *simHost, g *simGuest, _ *rand.Rand) func() {
			h.Prioritize(g.id, engine.GuestRunning)
			return func() {}
		},
		"pauses": func(h *simHost, g *simGuest, r *rand.Rand) func() {
			end := func() {}
			return func() {
				switch r.IntN(80) {
				case 0:
					end()
					end = h.Prioritize(g.id, engine.GuestRunning)
					h.Prioritize(g.id, engine.GuestStopped)()
					h.remove(g)
					h.create(g)
				case 1, 2:
					end()
				}
			}
		},
	} {
		for _, c := range []struct {
			cheats int
			others map[string]int
			fair   float64
		}{{1, map[string]int{"a": 19}, 0.1}, {10, map[string]int{"b": 3, "c": 3}, 2.0 / 3}} {
			simulate(t, 2, func(t *testing.T, h *simHost) {
				t.Helper()
				cheats, r := h.add("a", c.cheats, forever), rand.New(rand.NewPCG(1, 2))
				var steps []func()
				for _, g := range cheats {
					steps = append(steps, start(h, g, r))
				}
				for project, n := range c.others {
					h.add(project, n, forever)
				}
				h.run(settleTime, steps...)
				if got := h.measureShares(2*time.Minute, [][]*simGuest{cheats}, steps...)[0]; got > 1.08*c.fair {
					t.Errorf("%s: %d guests get %.3f CPUs, and their share is %.3f", name, c.cheats, got, c.fair)
				}
			})
		}
	}
}

// Forks that are killed before they repay their bursts take neither from other projects, nor from the older guests of their own.
func TestShortLivedGuestsGainNothing(t *testing.T) {
	for project, fair := range map[string]float64{"a": 1, "forks": 1} {
		simulate(t, 2, func(t *testing.T, h *simHost) {
			t.Helper()
			old, forks := h.add("a", 10, forever), h.add(project, 10, 100*time.Millisecond)
			replace := func() {
				for i, g := range forks {
					if g.work == 0 {
						h.remove(g)
						forks[i] = h.add(project, 1, 100*time.Millisecond)[0]
					}
				}
			}
			h.run(settleTime, replace)
			if got := h.measureShares(time.Minute, [][]*simGuest{old}, replace)[0]; got < 0.85*fair {
				t.Errorf("beside forks in project %s, the old guests get %.2f CPUs, and their share is %.2f", project, got, fair)
			}
		})
	}
}

// 90 guests per CPU are about what a node admits by default.
func TestWaitIsBounded(t *testing.T) {
	for _, rivals := range []int{0, 9} {
		simulate(t, 2, func(t *testing.T, h *simHost) {
			t.Helper()
			guests := h.add("a", 180-rivals, forever)
			for i := range rivals {
				h.add(string(rune('b'+i)), 1, forever)
			}
			h.run(time.Minute)
			for _, g := range guests {
				if g.longest > longestWait {
					t.Fatalf("beside %d projects, a guest has waited %v", rivals, g.longest)
				}
			}
		})
	}
}

func TestVMsNeverStandStill(t *testing.T) {
	simulate(t, 2, func(t *testing.T, h *simHost) {
		t.Helper()
		h.add("a", 20, forever)
		vm := h.add("a", 1, forever)[0]
		vm.tenant.TakesTurns = false
		h.create(vm)
		h.run(settleTime)
		vm.longest = 0
		wantShares(t, h.measureShares(time.Minute, [][]*simGuest{{vm}}), 2.0/21)
		if vm.longest > 0 {
			t.Errorf("it stood still for %v", vm.longest)
		}
	})
}

func TestGuestsThatWaitForTheDiskGetMoreTurns(t *testing.T) {
	simulate(t, 2, func(t *testing.T, h *simHost) {
		t.Helper()
		for _, g := range h.add("a", 60, forever) {
			g.threads = 0.4
		}
		h.run(settleTime)
		var inTurns, all float64
		h.run(20*time.Second, func() {
			for _, g := range h.list {
				if all += g.rate; g.weight > g.tenant.MilliCPU {
					inTurns += g.rate
				}
			}
		})
		if inTurns < 0.75*all {
			t.Errorf("only %.2f of the CPU time is in turns", inTurns/all)
		}
	})
}

func TestWaitsAreMeasured(t *testing.T) {
	simulate(t, 2, func(t *testing.T, h *simHost) {
		t.Helper()
		guests, idle := h.add("a", 8, forever), h.add("a", 1, 0)[0]
		h.run(settleTime)
		before := h.Waited(guests[0].id)
		h.run(time.Minute)
		wantShares(t, []float64{(h.Waited(guests[0].id) - before).Minutes(), h.Contention()}, 0.75, 0.75)
		for _, g := range guests {
			g.work = 0
		}
		h.run(settleTime)
		if h.Contention() != 0 || h.Waited(idle.id) != 0 {
			t.Errorf("the idle node has a contention of %v, and the idle guest has waited %v", h.Contention(), h.Waited(idle.id))
		}
	})
}

func TestUncontendedNodePaysNothing(t *testing.T) {
	simulate(t, 4, func(t *testing.T, h *simHost) {
		t.Helper()
		h.add("a", 1000, 0)
		h.add("a", 4, forever)
		h.reads = 0
		h.run(10 * time.Second)
		if h.writes > 0 || h.reads > int(10*time.Second/CheckInterval) {
			t.Errorf("%d reads and %d writes", h.reads, h.writes)
		}
	})
}

func TestOwnWeightsReturn(t *testing.T) {
	for name, end := range map[string]func(h *simHost, busy []*simGuest){
		"stop": func(h *simHost, _ []*simGuest) { h.stop() },
		"calm": func(h *simHost, busy []*simGuest) {
			for _, g := range busy[1:] {
				g.work = 0
			}
			h.run(settleTime)
		},
	} {
		simulate(t, 2, func(t *testing.T, h *simHost) {
			t.Helper()
			busy := h.add("a", 10, forever)
			h.add("a", 3, 0)
			h.run(settleTime)
			end(h, busy)
			for _, g := range h.list {
				if g.weight != g.tenant.MilliCPU || h.contended {
					t.Fatalf("%s: weight %d, contended: %v", name, g.weight, h.contended)
				}
			}
		})
	}
}

func TestWeightsAreWrittenAgainAfterTheGuard(t *testing.T) {
	simulate(t, 2, func(t *testing.T, h *simHost) {
		t.Helper()
		guests := h.add("a", 40, forever)
		h.run(settleTime)
		for _, g := range guests {
			h.SetWeight(g.id, g.tenant.MilliCPU)
		}
		h.reset = true
		h.run(2 * CheckInterval)
		for _, g := range guests {
			if g.weight == g.tenant.MilliCPU {
				t.Fatal("a guest still has its own weight")
			}
		}
	})
}

func TestAccountsAreDropped(t *testing.T) {
	simulate(t, 2, func(t *testing.T, h *simHost) {
		t.Helper()
		h.add("stays", 4, forever)
		gone := append(h.add("gone", 10, forever), h.add("stays", 10, forever)...)
		h.run(settleTime)
		for _, g := range gone {
			h.remove(g)
		}
		h.Prioritize("never-created", engine.GuestRunning)()
		h.run(settleTime)
		h.Scheduler.mu.Lock()
		defer h.Scheduler.mu.Unlock()
		if len(h.guests) != 4 || len(h.all) != 4 || len(h.projects) != 1 {
			t.Errorf("%d guests and %d projects are left", len(h.guests), len(h.projects))
		}
	})
}
