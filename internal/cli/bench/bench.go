// Package bench benchmarks an installation from a client's point of view, through its public API and proxy. It also provides the `cloister
// bench` command.
//
// A run deletes what it creates, even when it is interrupted.
package bench

import (
	"context"
	"fmt"
	"io"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

// Tier is one benchmark.
type Tier struct {
	Name, What string
	run        func(b *bench, ctx context.Context) (Result, error)
}

// Tiers returns all tiers in the order in which they run. Each cleans up after itself.
func Tiers() []Tier {
	return []Tier{
		{"warm", "create from the warm pool, then run the first command", (*bench).warm},
		{"cold", "create without the warm pool, then run the first command", (*bench).cold},
		{"command", "run /bin/true in a running sandbox", (*bench).command},
		{"parallel", "create many sandboxes concurrently", (*bench).parallel},
		{"sustained", "create and kill continuously", (*bench).sustained},
		{"crowd", "run trials as an evaluation does, with all workers at once", (*bench).crowd},
		{"transfer", "upload and download a file through the proxy", (*bench).transfer},
		{"pause", "pause an idle sandbox", (*bench).pause},
		{"resume", "resume a paused sandbox, until its agent responds", (*bench).resume},
		{"wake", "first request to a paused sandbox with auto-resume, on an idle host", (*bench).wake},
		{"snapshot", "snapshot an idle sandbox, which keeps running", (*bench).snapshot},
		{"fork", "fork an idle sandbox into 10 copies", (*bench).fork},
		{"build", "build a template whose steps are all cached", (*bench).buildCached},
		{"heap", "pause and resume with 200 MiB of dirty memory", (*bench).heap},
		{"loaded", "pause, resume and fork Python with 200 MiB of data that changes little", (*bench).loaded},
		{"large", "pause and resume the same with 1 GiB", (*bench).large},
		{"disk", "pause, resume and fork with 1 GiB written to the disk", (*bench).disk},
		{"turns", "pause, snapshot and fork a project with many files, in turn with an empty sandbox", (*bench).turns},
		{"work", "run git, tar, compilers and Python on each engine, in turn with the host", (*bench).work},
		{"idle", "memory and CPU time of idle sandboxes and the daemon (on its host only)", (*bench).idle},
		{saturateTier, "run trials with more and more workers, on each engine (only if --tier names it)", (*bench).saturate},
	}
}

// Series holds the samples of one measurement.
type Series struct {
	Name string `json:"name"`
	Unit string `json:"unit"`
	// Target is the maximum expected median on two idle cores, or 0 if there is none.
	Target  float64   `json:"target,omitempty"`
	Samples []float64 `json:"samples"`
	// Engine and Workers identify a point of the saturate tier's curve.
	Engine  string `json:"engine,omitempty"`
	Workers int    `json:"workers,omitempty"`
}

// Percentile returns the p-th percentile (0 to 100) by the nearest-rank method, or 0 without samples.
func (s Series) Percentile(p float64) float64 {
	if len(s.Samples) == 0 {
		return 0
	}
	sorted := slices.Sorted(slices.Values(s.Samples))
	rank := int(math.Ceil(p / 100 * float64(len(sorted))))
	return sorted[min(max(rank, 1), len(sorted))-1]
}

// Result is what a tier measured.
type Result struct {
	Series []Series `json:"series"`
	Errors []string `json:"errors,omitempty"`
}

// Config configures a benchmark run.
type Config struct {
	Conn *clientconn.Conn
	// Template is the template that sandboxes are created from.
	Template string
	// Samples is the number of samples per sequential tier.
	Samples int
	// Parallel and Idle are the numbers of sandboxes in the parallel and idle tiers.
	Parallel, Idle int
	// In the crowd tier, Parallel workers run Trials trials, or one each for 0. A trial runs TrialCommand, and then waits for Hold.
	// The idle tier waits for Hold before it measures.
	Trials       int
	TrialCommand string
	Hold         time.Duration
	// The saturate tier runs Trials trials of Workload, a shell script, for each number of Workers on each of the Engines. Trials, Workers
	// and Engines have defaults.
	Workload string
	Workers  []int
	Engines  []string
	// Files is the number of files in the turns tier.
	Files int
	// FileBytes is the file size in the transfer tier.
	FileBytes int64
	// DataDir and DaemonPID identify the daemon, and are used only if Conn is local. A PID of 0 means unknown.
	DataDir   string
	DaemonPID int
	// Version is the version of the benchmarking binary.
	Version string
	// Progress receives progress lines and cleanup errors.
	Progress io.Writer
}

// bench is one run of the benchmark.
type bench struct {
	Config
	failed failures
}

// failures counts failed requests that did not abort the run. It is safe for concurrent use.
type failures struct {
	mu    sync.Mutex
	count int
	first error
}

func (f *failures) add(err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.count++; f.first == nil {
		f.first = err
	}
}

// err returns nil if every request succeeded.
func (f *failures) err() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.count == 0 {
		return nil
	}
	return fmt.Errorf("%d requests failed; the first: %w", f.count, f.first)
}

// Report is what a run measured; its JSON form is that of `cloister bench -o json`.
type Report struct {
	Environment Environment       `json:"environment"`
	Tiers       map[string]Result `json:"tiers"` // by name
	// Failed summarizes the failed requests that did not abort the run.
	Failed error `json:"-"`
}

// pingTimeout is the timeout for the daemon's first response.
const pingTimeout = 5 * time.Second

// Run runs the tiers in order, and stops at the first that fails. It continues after a tier that the template does not allow.
func Run(ctx context.Context, cfg Config, tiers []Tier) (Report, error) {
	b := &bench{Config: cfg}
	if err := b.ping(ctx); err != nil {
		return Report{}, err
	}
	report := Report{Environment: readEnvironment(cfg.Version), Tiers: map[string]Result{}}
	for _, t := range tiers {
		_, _ = fmt.Fprintf(b.Progress, "measuring %s: %s\n", t.Name, t.What)
		r, err := t.run(b, ctx)
		if client.IsInvalid(err) {
			b.failed.add(fmt.Errorf("tier %s: %w", t.Name, err))
			r = Result{Errors: []string{err.Error()}}
		} else if err != nil {
			return Report{}, fmt.Errorf("tier %s: %w", t.Name, err)
		}
		report.Tiers[t.Name] = r
	}
	report.Failed = b.failed.err()
	return report, nil
}

// ping checks that the daemon responds.
func (b *bench) ping(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()
	_, err := b.Conn.API.GetStatus(ctx)
	return b.Conn.Check(err)
}
