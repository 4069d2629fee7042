package pressure

import (
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
)

const mib = 1 << 20

// step is a sample of the sandboxes a and b in MiB, with a floor of 1,000.
type step struct {
	free, a, b, writtenByA int64
	want                   string
}

func TestObserve(t *testing.T) {
	for name, steps := range map[string][]step{
		"growth above the floor is free": {{free: 9000}, {free: 1000, a: 8000}, {free: 990, a: 8010}},
		"the writer stops, not the largest": {
			{free: 1100, b: 5000}, {free: 980, a: 119, b: 5001}, {free: 880, a: 218, b: 5002, want: "a"}, {free: 870, a: 218, b: 5012},
		},
		"one large allocation":         {{free: 5000}, {free: 100, a: 4900, want: "a"}},
		"another process fills a disk": {{free: 5000}, {free: 10, a: 100}, {free: 8, a: 102}, {free: 4, a: 106, want: "a"}},
		"overwritten reflinks":         {{free: 990, a: 500}, {free: 800, a: 500, writtenByA: 190, want: "a"}},
		"overwrites in place":          {{free: 990, a: 500}, {free: 989, a: 500, writtenByA: 900}},
		"freed space is credited":      {{free: 990}, {free: 940, a: 50}, {free: 990}, {free: 940, a: 50}},
		"a recovery clears the charge": {{free: 990}, {free: 940, a: 50}, {free: 1100, a: 50}, {free: 990, a: 50}, {free: 940, a: 100}},
		"largest first":                {{free: 990}, {free: 690, a: 100, b: 200, want: "ba"}},
	} {
		var tr Tracker
		for i, s := range steps {
			var got strings.Builder
			all := []Usage{{ID: "a", Bytes: s.a * mib, Written: s.writtenByA * mib}, {ID: "b", Bytes: s.b * mib}}
			for _, u := range tr.Observe(Level{Free: s.free * mib, Floor: 1000 * mib}, all, time.Time{}) {
				got.WriteString(string(u.ID))
			}
			if got.String() != s.want {
				t.Errorf("%s: step %d stops %q, want %q", name, i, &got, s.want)
			}
		}
	}
}

// TestGuardKeepsUpWithTheCPUs lets each CPU take 2 GiB per second. The reading that finds the shortage must leave half of the floor.
func TestGuardKeepsUpWithTheCPUs(t *testing.T) {
	for cpus, budget := range map[int]int64{2: 23 << 30, 16: 63 << 30, 96: 383 << 30, 192: 1535 << 30} {
		for free := budget; free > budget/8; free -= budget / 17 {
			l := Level{Free: free, Floor: MemoryFloor(budget, cpus)}
			for !l.Short() {
				l.Free -= int64(l.Interval(cpus).Seconds() * float64(cpus) * (2 << 30))
			}
			if l.Free < l.Floor/2 {
				t.Fatalf("%d CPUs leave %d MiB of a floor of %d MiB", cpus, l.Free/mib, l.Floor/mib)
			}
		}
	}
}

func TestGuardOfSmallHosts(t *testing.T) {
	for budget, want := range map[int64]int64{1024: 128, 3072: 256, 8192: 512, 23 << 10: 1024, 256 << 10: 1024} {
		if got := MemoryFloor(budget*mib, 2) / mib; got != want {
			t.Errorf("a budget of %d MiB has a floor of %d MiB, want %d", budget, got, want)
		}
	}
	for cpus := 1; cpus <= 2; cpus++ {
		if got := (Level{Free: 3 << 30, Floor: 1 << 30}).Interval(cpus); got != time.Second/2 {
			t.Errorf("%d CPUs: an interval of %s", cpus, got)
		}
	}
}

func TestRestoredGuestIsNotCharged(t *testing.T) {
	var tr Tracker
	tr.Observe(Level{Free: 900 * mib, Floor: 1000 * mib}, []Usage{{ID: "a"}}, time.Time{})
	if got := tr.Observe(Level{Free: 500 * mib, Floor: 1000 * mib}, []Usage{{ID: "a", Guest: 1, Bytes: 400 * mib}}, time.Time{}); len(got) > 0 {
		t.Errorf("stops %v", got)
	}
}

func TestManyWritersLeaveSpace(t *testing.T) {
	for _, writers := range []int{1, 4, 32} {
		var tr Tracker
		l, now := Level{Free: 4000 * mib, Floor: 2000 * mib}, time.Now()
		all, stopped := make([]Usage, writers), map[types.SandboxID]bool{}
		for len(stopped) < writers && l.Free > 0 {
			for i := range all {
				if all[i].ID = types.SandboxID(strconv.Itoa(i)); !stopped[all[i].ID] {
					all[i].Bytes, l.Free = all[i].Bytes+mib, l.Free-mib
				}
			}
			if !tr.Due(l, now) {
				continue
			}
			for _, u := range tr.Observe(l, all, now) {
				stopped[u.ID] = true
			}
		}
		if l.Free < l.Floor/4 {
			t.Errorf("%d writers leave %d MiB", writers, l.Free/mib)
		}
	}
}
