package history

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// TestUsage checks that samples are summed per day, and that short buckets are pruned before daily ones.
func TestUsage(t *testing.T) {
	h := open(t, Config{})
	start(t, h)
	day := time.Now().UTC().Truncate(types.UsageDay).Add(-10 * types.UsageDay)
	for _, since := range []time.Duration{0, time.Minute, 6 * time.Minute} {
		err := h.AddUsage(t.Context(), types.UsageBatch{Usage: []types.Usage{
			{Project: "course", Since: day.Add(since), Sandboxes: 60, CPU: 120, Worked: 30, Memory: 1 << 36, Disk: 1 << 40, Made: 2, Most: int64(since / time.Minute)},
			{Since: day.Add(since), Sandboxes: 1},
		}, Runs: []types.CountedRun{{GuestRun: types.GuestRun{Sandbox: "a", Guest: 1 << 63}, Used: since, At: day}}})
		if err != nil {
			t.Fatal(err)
		}
	}
	ask := func(span time.Duration, of types.Scope) []types.Usage {
		t.Helper()
		out, err := h.Usage(t.Context(), types.UsageQuery{Scope: of, Span: span, Since: day, Until: day.Add(types.UsageDay), Limit: 10})
		if err != nil {
			t.Fatal(err)
		}
		return out
	}
	course := types.ScopeOf(types.InProject(t.Context(), "course"))
	want := []types.Usage{{Project: "course", Since: day, Sandboxes: 180, CPU: 360, Worked: 90, Memory: 3 << 36, Disk: 3 << 40, Made: 6, Most: 6}}
	if diff := cmp.Diff(want, ask(types.UsageDay, course)); diff != "" {
		t.Error(diff)
	}
	if all := ask(types.UsageDay, types.Scope{}); len(all) != 2 || all[0].Project != "" || all[0].Sandboxes != 3 {
		t.Errorf("usage of all projects: %+v", all)
	}
	if steps := ask(types.UsageStep, course); len(steps) != 2 || steps[0].Made != 4 || steps[1].Since != day.Add(5*time.Minute) {
		t.Errorf("short buckets: %+v", steps)
	}
	if runs, err := h.CountedRuns(t.Context()); err != nil || len(runs) != 1 || runs[0].Guest != 1<<63 || runs[0].Used != 6*time.Minute || !runs[0].At.Equal(day) {
		t.Errorf("counted runs: %+v, %v", runs, err)
	}
	if err := h.pruneUsage(t.Context(), time.Now()); err != nil {
		t.Fatal(err)
	}
	if days, steps := ask(types.UsageDay, course), ask(types.UsageStep, course); len(days) != 1 || len(steps) != 0 {
		t.Errorf("after 10 days: %d daily and %d short buckets, want 1 and 0", len(days), len(steps))
	}
	if err := h.pruneUsage(t.Context(), time.Now().Add(360*types.UsageDay)); err != nil {
		t.Fatal(err)
	}
	if days := ask(types.UsageDay, course); len(days) != 0 {
		t.Errorf("after a year: %d daily buckets, want 0", len(days))
	}
}

func TestRenamedUsage(t *testing.T) {
	h := open(t, Config{})
	start(t, h)
	day := time.Now().UTC().Truncate(types.UsageDay)
	for _, batch := range []types.UsageBatch{
		{Usage: []types.Usage{{Project: "course", Since: day, Made: 2}}},
		{Renamed: map[types.Project]types.Project{"course": "old"}},
		{Usage: []types.Usage{{Project: "course", Since: day, Made: 1}}},
	} {
		if err := h.AddUsage(t.Context(), batch); err != nil {
			t.Fatal(err)
		}
	}
	for span := range usageRetention() {
		got, err := h.Usage(t.Context(), types.UsageQuery{Span: span, Since: day, Until: day.Add(time.Hour), Limit: 10})
		if diff := cmp.Diff([]types.Usage{{Project: "course", Since: day, Made: 1}, {Project: "old", Since: day, Made: 2}}, got); diff != "" || err != nil {
			t.Error(diff, err)
		}
	}
}
