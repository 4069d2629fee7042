package turns

import (
	"context"
	"flag"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/bench"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
	"github.com/cloister-dev/cloister/test/harness"
)

var (
	rounds  = flag.Int("rounds", 1, "how many turns each daemon gets")
	samples = flag.Int("samples", 10, "how often something is measured in one turn")
	tiers   = flag.String("tiers", "warm,cold,resume,wake,fork", "what versions are compared in, as in cloister bench --tier")
	idle    = flag.Int("idle", 100, "how many sandboxes the tier idle watches")
	creates = flag.Int("creates", 200, "how many sandboxes a daemon has made that is old")
	base    = flag.String("baseline", "", "`binary` to compare this version with; default: the oldest release")
	source  = flag.String("source", "debian:bookworm", "`source` of the measured template, as in base-sources; the tiers loaded and work use its pandas")
	extra   = flag.String("settings", "", "`flags` of this version's daemon; the harness disables standing-guests")
	within  = flag.Duration("within", time.Hour, "after which time it is old all the same")
)

// createConcurrency is the number of concurrent creates while a daemon is aged.
const createConcurrency = 8

// runner is one of the compared daemons.
type runner struct {
	name   string
	config bench.Config
	took   map[string][]float64 // samples by metric
}

func newRunner(b *testing.B, name, program string, flags ...string) *runner {
	b.Helper()
	d := harness.New(b, append([]string{"--base-sources=" + *source, "--log-level", "info"}, flags...)...)
	b.Cleanup(func() { d.Use(harness.Binary(b)) }) // this version also purges what an older one created
	d.Use(program)
	d.Up()
	conn := clientconn.New(d.APIURL, d.Key, d.ProxyURL)
	conn.Local = true // its processes are on this host
	b.Cleanup(conn.Close)
	return &runner{name: name, took: map[string][]float64{}, config: bench.Config{
		Conn: conn, Template: "base", Samples: *samples, Idle: *idle, DataDir: d.DataDir(), DaemonPID: d.PID(), Progress: io.Discard,
	}}
}

// turn measures the named tiers once.
func (r *runner) turn(b *testing.B, names []string) {
	b.Helper()
	all := slices.DeleteFunc(bench.Tiers(), func(t bench.Tier) bool { return !slices.Contains(names, t.Name) })
	report, err := bench.Run(b.Context(), r.config, all)
	if err != nil || report.Failed != nil {
		b.Fatalf("%s: %v, %v", r.name, err, report.Failed)
	}
	for tier, result := range report.Tiers {
		for _, s := range result.Series {
			what := tier + ": " + s.Name + ", " + s.Unit
			r.took[what] = append(r.took[what], s.Samples...)
			fmt.Fprintf(os.Stderr, "%s\t%s\t%.2f\n", r.name, what, s.Percentile(50)) // so that an interrupted run leaves partial results
		}
	}
}

// compare alternates between the runners. It prints p50 and p95 of each metric, and the ratio of the medians of the last runner and the first.
func compare(b *testing.B, names []string, all ...*runner) {
	b.Helper()
	for n := range *rounds {
		for _, name := range names {
			for i := range all {
				all[(i+n)%len(all)].turn(b, []string{name}) // rotate which runner goes first
			}
		}
	}
	first, last := all[0], all[len(all)-1]
	for _, what := range slices.Sorted(maps.Keys(first.took)) {
		before, after := bench.Series{Samples: first.took[what]}, bench.Series{Samples: last.took[what]}
		fmt.Fprintf(os.Stderr, "%-50s %s p50 %8.2f p95 %8.2f  %s p50 %8.2f p95 %8.2f  ratio %.2f  (%d samples)\n", what, first.name, before.Percentile(50), before.Percentile(95),
			last.name, after.Percentile(50), after.Percentile(95), after.Percentile(50)/before.Percentile(50), len(after.Samples))
	}
}

func median(all []float64) float64 { return bench.Series{Samples: all}.Percentile(50) }

// BenchmarkVersions compares this version with a release.
func BenchmarkVersions(b *testing.B) {
	if *base == "" {
		*base = harness.Released(b)
	}
	before, now := newRunner(b, "released", *base), newRunner(b, "now", harness.Binary(b), strings.Fields(*extra)...)
	for b.Loop() {
		compare(b, strings.Split(*tiers, ","), before, now)
	}
	b.ReportMetric(0, "ns/op") // meaningless here
}

// BenchmarkAge compares a daemon that has created many sandboxes with one that has created ten.
func BenchmarkAge(b *testing.B) {
	young, old := newRunner(b, "young", harness.Binary(b)), newRunner(b, "old", harness.Binary(b))
	for b.Loop() {
		young.live(b, 10)
		began := time.Now()
		made := old.live(b, *creates)
		b.Logf("created and killed %d sandboxes in %s", made, time.Since(began).Round(time.Second))
		compare(b, []string{"resume"}, young, old)
	}
	b.ReportMetric(median(old.took[resumed])/median(young.took[resumed]), "old/young")
	b.ReportMetric(0, "ns/op") // as above
}

// resumed is the metric that must not grow with a daemon's age.
const resumed = "resume: resume+answer, ms"

// live creates and kills up to n sandboxes, and returns the actual number.
func (r *runner) live(b *testing.B, n int) int {
	b.Helper()
	var begun, made atomic.Int64
	var wg sync.WaitGroup
	end := time.Now().Add(*within)
	for range createConcurrency {
		wg.Go(func() {
			for begun.Add(1) <= int64(n) && time.Now().Before(end) && !b.Failed() {
				s, err := r.config.Conn.API.CreateSandbox(b.Context(), client.CreateSandboxRequest{TimeoutSeconds: 600})
				if err == nil {
					err = r.config.Conn.API.KillSandbox(context.WithoutCancel(b.Context()), s.ID)
				}
				if err != nil {
					b.Errorf("%s: %v", r.name, err)
				}
				made.Add(1)
			}
		})
	}
	wg.Wait()
	return int(made.Load())
}
