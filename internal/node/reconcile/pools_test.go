package reconcile

import (
	"fmt"
	"maps"
	"strconv"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/warmpool"
)

// TestCustomSizes checks that a custom size gets warm sandboxes only under repeated demand.
func TestCustomSizes(t *testing.T) {
	now := time.Now()
	for _, tc := range []struct {
		name   string
		custom bool
		weight float64
		want   int
	}{
		{"the template's size, once", false, 1, 4},
		{"the template's size, often", false, 9, 9},
		{"custom size, once", true, 1, 0},
		{"custom size, often", true, 6, 5},
		{"custom size, above the limit", true, 60, 16},
	} {
		t.Run(tc.name, func(t *testing.T) {
			p := &planner{now: now, state: &State{WarmMin: 4, WarmMax: 16, WarmKeep: time.Hour}}
			if got := p.target(&warmpool.PoolState{Custom: tc.custom, Use: warmpool.Usage{Last: now, Weight: tc.weight}}); got != tc.want {
				t.Errorf("target %d, want %d", got, tc.want)
			}
		})
	}
}

// TestCustomSizeDemandExpires checks that the demand for a size is tracked for a while and then dropped.
func TestCustomSizeDemandExpires(t *testing.T) {
	now := time.Now()
	for after, want := range map[time.Duration]int{0: 0, time.Second: 0, time.Hour / 2: 1} {
		pools := []warmpool.PoolState{{Key: warmpool.Kind{Digest: "d", Size: small()}, Custom: true, Use: warmpool.Usage{Last: now, Weight: 1}}}
		actions, _ := Plan(&State{WarmMin: 4, WarmMax: 16, WarmKeep: time.Hour, Pools: pools}, now.Add(after))
		if len(actions) != want {
			t.Errorf("%s after its use: %v; want %d actions", after, actions, want)
		}
	}
}

func TestPlanPrestarts(t *testing.T) {
	now := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	for name, c := range map[string]struct {
		change func(s *State)
		want   ActionKind
	}{
		"one is missing":           {func(*State) {}, ActionPrestart},
		"enough wait":              {func(s *State) { s.Sentries.Have = 2 }, ""},
		"one is starting":          {func(s *State) { s.Sentries.Starting = true }, ""},
		"nothing was started yet":  {func(s *State) { s.Sentries.StartedAt = time.Time{} }, ""},
		"a guest started just now": {func(s *State) { s.Sentries.StartedAt = now }, ""},
		"a first command runs":     {func(s *State) { s.Sentries.StartedAt = now.Add(-fillQuiet) }, ""},
		"the same, none left":      {func(s *State) { s.Sentries.StartedAt, s.Sentries.Have = now.Add(-fillQuiet), 0 }, ActionPrestart},
		"creates wait":             {func(s *State) { s.Waiting = 1 }, ""},
		"a pool is being filled":   {func(s *State) { s.Filling = 1 }, ""},
		"memory pressure":          {func(s *State) { s.Pressure = true }, ActionStopPrestarted},
		"pressure, none left":      {func(s *State) { s.Pressure, s.Sentries.Have, s.Sentries.All = true, 0, 0 }, ""},
		"pressure, other size":     {func(s *State) { s.Pressure, s.Sentries.Have = true, 0 }, ActionStopPrestarted},
		"the node is cordoned":     {func(s *State) { s.Cordoned = true }, ActionStopPrestarted},
	} {
		s := &State{Sentries: warmpool.SentryState{Have: 1, All: 1, Want: 2, StartedAt: now.Add(-time.Minute)}}
		c.change(s)
		var got ActionKind
		if actions, _ := Plan(s, now); len(actions) > 0 {
			got = actions[0].Kind
		}
		if got != c.want {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
}

// TestThousandPools checks that templates with a single request get no warm sandboxes, and that the others share the budget.
func TestThousandPools(t *testing.T) {
	now := time.Now()
	s := &State{
		WarmMin: 4, WarmMax: 32, WarmKeep: time.Hour, MaxFilling: 10000, WarmBudget: 20 * small().MemoryBytes,
		Free: types.Resources{MilliCPU: 1 << 50, MemoryBytes: 1 << 50, DiskBytes: 1 << 50},
	}
	for i := range 1000 {
		s.Pools = append(s.Pools, warmpool.PoolState{Key: warmpool.Kind{Digest: strconv.Itoa(i), Size: small()}, Use: warmpool.Usage{Last: now, Weight: 1}})
	}
	s.Pools[7].Use.Weight, s.Pools[8].Use.Weight, s.Pools[9].Use.Weight = 1.1, 30, 100
	expect := func(want map[string]int) {
		t.Helper()
		got := map[string]int{}
		actions, _ := Plan(s, now)
		for _, a := range actions {
			got[string(a.Kind)+a.Pool.Digest]++
		}
		if !maps.Equal(got, want) {
			t.Errorf("got %.200s, want %v", fmt.Sprint(got), want)
		}
	}
	expect(map[string]int{"fill7": 4, "fill8": 8, "fill9": 8})
	s.Pools[9].Ready = make([]types.SandboxID, 20)
	expect(map[string]int{string(ActionEvict): 12})
}
