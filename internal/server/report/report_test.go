package report

import (
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/sandboxrecord"
)

// job returns the report of n trials of 10 seconds, which 10 workers run.
func job(n int, change func(i int, r *sandboxrecord.Record)) *Report {
	begin := time.Unix(1e9, 0)
	b := NewBuilder(begin.Add(time.Duration(n) * time.Second))
	for i := range n {
		r := &sandboxrecord.Record{ID: types.SandboxID(strconv.Itoa(i)), End: "killed", Coverage: sandboxrecord.Coverage{Created: true}}
		r.StartedAt, r.Resources = begin.Add(time.Duration(i/10)*10*time.Second), types.Resources{MemoryBytes: 512 * mib, DiskBytes: 1024 * mib}
		r.EndedAt, r.CPU, r.PeakMemory = r.StartedAt.Add(10*time.Second), 2*time.Second, 300*mib
		change(i, r)
		b.Add(r)
	}
	return b.Finish()
}

func TestDistributionsAndPlots(t *testing.T) {
	const n = 3000
	r := job(n, func(i int, r *sandboxrecord.Record) {
		r.CPU, r.Denied = time.Duration(i+1)*time.Second, int64(i%2)
		if i == 1235 {
			r.PeakMemory, r.OOMLimit = 500*mib, 512*mib
		}
	})
	if diff := cmp.Diff(Distribution{"cpu_seconds", 1500, 2700, 2970, 3000, n * (n + 1) / 2}, r.Distributions[cpu]); diff != "" {
		t.Error(diff)
	}
	started, disturbed, fullest := 0, 0, int64(0)
	for _, s := range r.Steps {
		started, disturbed = started+s.Started, disturbed+s.Disturbed
	}
	for _, p := range r.Points {
		fullest = max(fullest, p.Peak)
	}
	if started != n || disturbed != n/2 || len(r.Steps) > maxSteps || r.Peak != 10 || r.DisturbedCount != n/2 || len(r.Disturbed) != maxListed+1 || r.Disturbed[0].ID != "1235" {
		t.Errorf("%d started and %d disturbed in %d steps, a peak of %d, %d of %d listed", started, disturbed, len(r.Steps), r.Peak, len(r.Disturbed), r.DisturbedCount)
	}
	if len(r.Points) > maxPoints || fullest != 500*mib {
		t.Errorf("%d points, the fullest at %d MiB", len(r.Points), fullest/mib)
	}
}

func TestUnfinishedRecordsAreNotMeasured(t *testing.T) {
	r := job(2, func(i int, r *sandboxrecord.Record) {
		if r.Coverage.Gap = i == 0; i == 1 {
			r.End = ""
		}
	})
	if r.Total != 2 || r.Active != 1 || r.Incomplete != 1 || len(r.Distributions)+len(r.Points)+len(r.Advice) != 0 {
		t.Errorf("%+v", r)
	}
	if r := job(0, nil); r.Total != 0 || !r.From.IsZero() {
		t.Errorf("%+v", r)
	}
}

func TestAdvice(t *testing.T) {
	for _, tt := range []struct {
		trials int
		change func(int, *sandboxrecord.Record)
		want   string
	}{
		{40, func(int, *sandboxrecord.Record) {}, ""},
		{minSample - 1, func(_ int, r *sandboxrecord.Record) { r.PeakCharged = 90 * mib }, ""},
		{40, func(_ int, r *sandboxrecord.Record) { r.PeakMemory = 90 * mib }, ""}, // the page cache can hide a higher peak
		{40, func(_ int, r *sandboxrecord.Record) { r.PeakCharged = 90 * mib }, "The 40 sandboxes with 512 MiB used at most 90 MiB, including the page cache. With 256 MiB, more of them fit on a node."},
		{40, func(i int, r *sandboxrecord.Record) { r.PeakCharged, r.OOMLimit = mib, int64(i/39)*512*mib }, "1 sandbox ran out of memory at 512 MiB. Run them again with more, such as 1024 MiB."},
		{
			40, func(_ int, r *sandboxrecord.Record) { r.Waited = 8 * time.Second },
			"Up to 10 sandboxes ran at once, and waited for a CPU for 80% of their time. About 2 workers finish the job as fast, with less waiting.",
		},
		{
			40, func(_ int, r *sandboxrecord.Record) { r.CreateWait = 30 * time.Second },
			"Half of the creates took 30 s or longer, and up to 10 sandboxes ran at once. If they waited for room, more than 10 workers gain nothing.",
		},
	} {
		var got []string
		for _, a := range job(tt.trials, tt.change).Advice {
			got = append(got, a.Message)
		}
		if strings.Join(got, " ") != tt.want {
			t.Errorf("advice %q, want %q", got, tt.want)
		}
	}
}
