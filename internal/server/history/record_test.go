package history

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/activity"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/report"
	"github.com/cloister-dev/cloister/internal/server/sandboxrecord"
)

// trialEvents returns the events of the trial with a number. Two trials start in each second.
func trialEvents(n int, p types.Project, begin time.Time) (events []Event) {
	box := types.Sandbox{
		ID: types.SandboxID(fmt.Sprintf("s%019d", n)), NodeID: "aaaaaa", TemplateID: "t0000000000000000000", TemplateName: "base",
		StartedAt: begin.Add(time.Duration(n/2) * time.Second), Resources: types.Resources{MilliCPU: 1000, MemoryBytes: 1 << 30, DiskBytes: 1 << 33},
	}
	for i, state := range []types.SandboxState{types.StateCreating, types.StateRunning, types.StateDeleted} {
		a, sequence := &activity.Activity{}, int64(3*n+i+1)
		if box.State, box.Generation = state, int64(i); i > 0 {
			a.Previous, a.CPU = sequence-1, time.Second
		}
		if i == 2 {
			a.Usage = activity.Usage{CPU: time.Second, Waited: time.Duration(n), PeakMemory: int64(n), PeakDisk: 1 << 20, OOMKills: int64(n % 50 / 49)}
			a.Commands = &activity.CommandLog{Boot: "b", CommandCounts: activity.CommandCounts{Total: 1}, Latest: []activity.Command{{Text: "make"}}}
		}
		events = append(events, Event{
			Time: box.StartedAt.Add(time.Duration(i) * time.Second), Type: []string{"created", "started", "killed"}[i], NodeID: box.NodeID, Sequence: sequence,
			SandboxID: box.ID, Project: p, Metadata: map[string]string{"job": "<é\"%>", "trial": strconv.Itoa(n)}, Update: sandboxrecord.NewUpdate(&box, a),
		})
	}
	return events
}

func scopeOf(tb testing.TB, p types.Project) types.Scope {
	tb.Helper()
	return types.ScopeOf(types.InProject(tb.Context(), p))
}

// scan returns the trial numbers of the records that match, read in pages of two.
func scan(t *testing.T, h *History, q sandboxrecord.Query) (trials string) {
	t.Helper()
	for q.Limit = 2; ; {
		page, err := h.SandboxRecords(t.Context(), q)
		if err != nil {
			t.Fatal(err)
		}
		for _, r := range page {
			trials, q.Until, q.After = trials+r.Metadata["trial"], r.StartedAt, r.ID
		}
		if len(page) < q.Limit {
			return trials
		}
	}
}

func TestRecordCountsEachEventOnce(t *testing.T) {
	h, events := open(t, Config{}), trialEvents(1, "evals", time.Now())
	start(t, h)
	for _, batch := range [][]Event{events[:2], events, events[1:]} { // a node repeats what was not acknowledged
		if err := h.Append(t.Context(), batch); err != nil {
			t.Fatal(err)
		}
	}
	r, err := h.SandboxRecord(t.Context(), scopeOf(t, "evals"), events[0].SandboxID)
	if err != nil || r.CPU != 2*time.Second || r.End != "killed" || r.Incomplete() != "" || len(r.Latest) != 1 || r.Metadata["trial"] != "1" {
		t.Errorf("%+v, %v", r, err)
	}
	for _, other := range []types.Project{"", "course"} {
		if _, err := h.SandboxRecord(t.Context(), scopeOf(t, other), events[0].SandboxID); !errors.Is(err, errdefs.ErrNotFound) {
			t.Errorf("in project %q: %v", other, err)
		}
	}
}

func TestRecordQueries(t *testing.T) {
	h, begin := open(t, Config{}), time.Now()
	start(t, h)
	events := slices.Concat(trialEvents(0, "evals", begin), []Event{{Type: "project_deleted", Fields: map[string]string{"name": "evals"}}}, trialEvents(6, "", begin))
	for n := 1; n <= 5; n++ {
		events = append(events, trialEvents(n, "evals", begin)...)
	}
	if err := h.Append(t.Context(), events); err != nil {
		t.Fatal(err)
	}
	for want, q := range map[string]sandboxrecord.Query{
		"6543210": {Metadata: map[string]string{"job": "<é\"%>"}},
		"54321":   {Scope: scopeOf(t, "evals")}, // without that of its deleted namesake
		"32":      {Since: begin.Add(time.Second), Until: begin.Add(2 * time.Second)},
		"4":       {Metadata: map[string]string{"trial": "4"}},
	} {
		if got := scan(t, h, q); got != want {
			t.Errorf("%+v: trials %q, want %q", q, got, want)
		}
	}
}

func TestRecordsAreCopiedAndPruned(t *testing.T) {
	h, begin, copied := open(t, Config{MaxEvents: 4, Replicated: true}), time.Now(), filepath.Join(t.TempDir(), "copy.db")
	events := slices.Concat(trialEvents(1, "", begin), trialEvents(2, "", begin), trialEvents(3, "", begin))
	if err := h.Apply(t.Context(), []Update{{Position: 1, Events: events}}); err != nil {
		t.Fatal(err)
	}
	standby := open(t, Config{Replicated: true})
	if err := errors.Join(h.CopyTo(t.Context(), copied), standby.Replace(t.Context(), copied)); err != nil || scan(t, standby, sandboxrecord.Query{}) != "321" {
		t.Errorf("the copy has %q, %v", scan(t, standby, sandboxrecord.Query{}), err)
	}
	commands := 0
	_, err := h.prune(t.Context(), begin)
	if err = errors.Join(err, h.read.QueryRowContext(t.Context(), "SELECT count(*) FROM sandbox_commands").Scan(&commands)); err != nil {
		t.Fatal(err)
	}
	if got := scan(t, h, sandboxrecord.Query{}); got != "32" || commands != 2 {
		t.Errorf("trials %q with %d lists of commands after the pruning", got, commands)
	}
	old, err := connect(copied) // as a server of 0.5 sends it
	if err != nil {
		t.Fatal(err)
	}
	_, err = old.ExecContext(t.Context(), "DROP TRIGGER prune_records; DROP TABLE sandbox_records; DROP TABLE sandbox_commands")
	if err = errors.Join(err, old.Close(), standby.Replace(t.Context(), copied)); err != nil || scan(t, standby, sandboxrecord.Query{}) != "" {
		t.Errorf("a copy without records: %v", err)
	}
}

// BenchmarkReport reads and summarizes the records of a job, as the API does.
func BenchmarkReport(b *testing.B) {
	h, stored := open(b, Config{}), 0
	for _, size := range []int{100_000, 1_000_000} {
		b.Run(strconv.Itoa(size), func(b *testing.B) {
			for ; stored < size; stored += 1000 {
				var events []Event
				for n := range 1000 {
					events = append(events, trialEvents(stored+n, "", time.Unix(1e9, 0))...)
				}
				if err := h.insert(b.Context(), []*batch{{events: events}}, 0); err != nil {
					b.Fatal(err)
				}
			}
			for b.Loop() {
				if r := summarize(b, h); r.Total != size || r.DisturbedCount != size/50 {
					b.Fatalf("%d of %d disturbed", r.DisturbedCount, r.Total)
				}
			}
		})
	}
}

func summarize(b *testing.B, h *History) *report.Report {
	b.Helper()
	sum := report.NewBuilder(time.Now())
	for q := (sandboxrecord.Query{Scope: scopeOf(b, ""), Metadata: map[string]string{"job": "<é\"%>"}, Limit: 1000}); ; {
		page, err := h.SandboxRecords(b.Context(), q)
		if err != nil {
			b.Fatal(err)
		}
		for i := range page {
			sum.Add(&page[i])
			q.Until, q.After = page[i].StartedAt, page[i].ID
		}
		if len(page) < q.Limit {
			return sum.Finish()
		}
	}
}
