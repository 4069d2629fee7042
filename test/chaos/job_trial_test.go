package chaos

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// trial is an input line of trials.py.
type trial struct {
	Number   int    `json:"number"`
	Key      string `json:"key"`
	Image    string `json:"image"`
	Template string `json:"template"`
	// Size is the number of bytes that the trial uploads. Its tests have Cases cases, and fail if its solution has a Bug.
	Size  int  `json:"size"`
	Cases int  `json:"cases"`
	Bug   bool `json:"bug"`
	// Extra is "pause", "fork" or "".
	Extra string `json:"extra"`
}

// result is an output line of trials.py, with the times that the test has observed.
type result struct {
	Number    int      `json:"number"`
	Sandboxes []string `json:"sandboxes"`
	// Step is the last one that started.
	Step  string `json:"step"`
	Error string `json:"error"`
	// Wrong means that a call succeeded with a wrong result.
	Wrong bool `json:"wrong"`
	// Seconds has the duration of each step. CPUSeconds is the CPU time of the compiler and the tests, as the sandbox reports it.
	Seconds    map[string]float64 `json:"seconds"`
	CPUSeconds float64            `json:"cpu_seconds"`

	began, ended time.Time
	// used is the meter's reading at began.
	used reading
}

// maintenance is a step of the operator.
type maintenance struct {
	name string
	do   func()
}

// newTrial draws a trial. Each image belongs to one project, and all are in use after the first fifth of the job.
func (j *job) newTrial(number int) trial {
	image := j.rng.IntN(min(j.images, 2+5*j.images*number/j.trials))
	t := trial{
		Number: number, Key: j.keys[jobProjects()[image%len(jobProjects())]], Image: imageName(image), Template: fmt.Sprint("task-", image),
		Size: 1 + j.rng.IntN(64<<10), Cases: 1 + j.rng.IntN(10), Bug: j.rng.IntN(4) == 0,
	}
	switch number % 20 { // not random: forks that fill a quota would wait for each other
	case 1, 11:
		t.Extra = "pause"
	case 6:
		t.Extra = "fork"
	case 9:
		t.Size = 4 << 20
	case 16:
		t.Cases = 25
	}
	return t
}

// startSDK starts trials.py. It exits after its input is closed and all trials have ended.
func (j *job) startSDK() (io.WriteCloser, io.Reader) {
	return j.client.Pipe(j.t.Context(), "env", "E2B_DOMAIN="+jobDomain, "SSL_CERT_FILE="+filepath.Join(j.cluster.Servers[0].DataDir(), "tls", "bundle.pem"),
		"no_proxy=*", "NO_PROXY=*", harness.Python(j.t, "sdk"), "-B", filepath.Join(harness.Root(), "test", "python", "sdk", "trials.py"), j.t.Name())
}

// run runs the trials, with the steps at even distances between them. It adds trials until the last step has ended, so that each step
// happens under load.
func (j *job) run(steps []maintenance) (results []result) {
	ctx := j.t.Context()
	in, out := j.startSDK()
	slots, due := make(chan struct{}, j.workers), make(chan maintenance, len(steps))
	var mu sync.Mutex
	var maintained atomic.Bool
	var done sync.WaitGroup
	j.t.Cleanup(done.Wait) // after a fatal error
	running, stop := context.WithCancel(ctx)
	done.Go(func() { j.meter.run(running) })
	done.Go(func() {
		defer close(due)
		defer func() { _ = in.Close() }()
		for n, next := 0, 0; (n < j.trials || !maintained.Load()) && send(running, slots, struct{}{}); n++ {
			for ; next < len(steps) && n >= (2*next+1)*j.trials/(2*len(steps)); next++ {
				due <- steps[next]
			}
			mu.Lock()
			results = append(results, result{Number: n, Error: "no result", began: time.Now(), used: j.meter.read()})
			mu.Unlock()
			_ = json.NewEncoder(in).Encode(j.newTrial(n)) // a failure leaves the trial without a result
		}
	})
	done.Go(func() {
		defer stop()
		for lines := bufio.NewScanner(out); lines.Scan(); <-slots {
			r := j.parseResult(lines.Bytes())
			mu.Lock()
			r.began, r.used = results[r.Number].began, results[r.Number].used
			results[r.Number] = r
			mu.Unlock()
		}
	})
	for range steps {
		step, ok := <-due
		if !ok {
			j.t.Fatal("the SDK has exited")
		}
		j.maintain(step)
	}
	maintained.Store(true)
	done.Wait()
	return results
}

func (j *job) parseResult(line []byte) result {
	r := result{ended: time.Now()}
	if err := json.Unmarshal(line, &r); err != nil {
		j.t.Errorf("the SDK printed %q", line)
	}
	if r.Error != "" { // a long job reports its failures only after an hour
		j.t.Logf("%s: trial %d failed in %s: %s", r.ended.Format(clock), r.Number, r.Step, r.Error)
	}
	return r
}

// maintain does a step while creates wait.
func (j *job) maintain(step maintenance) {
	j.cluster.Wait("a waiting create", func(ctx context.Context) bool {
		return slices.ContainsFunc(jobProjects(), func(project string) bool {
			status, err := j.cluster.Client().WithProject(project).GetStatus(ctx)
			return err == nil && status.Waiting != nil
		})
	})
	began := time.Now()
	step.do()
	j.leader()
	j.t.Logf("%s to %s: %s", began.Format(clock), time.Now().Format(clock), step.name)
}

const clock = "15:04:05.000"

func send[T any](ctx context.Context, to chan<- T, v T) bool {
	select {
	case to <- v:
		return true
	case <-ctx.Done():
		return false
	}
}

// variable matches the IDs and numbers in an error.
var variable = regexp.MustCompile(`\b[\w-]*\d[\w-]*\b|\b[a-z]{20}\b`)

// report logs the number of trials by outcome, the longest call of each step, and the cost of each fifth of the job.
func (j *job) report(results []result) {
	counts, took := map[string]int{}, make([]time.Duration, 0, len(results))
	longest := map[string]float64{}
	var end time.Time
	for _, r := range results {
		outcome := "passed"
		if r.Error != "" {
			outcome = fmt.Sprintf("failed in %s: %.160s", r.Step, variable.ReplaceAllString(r.Error, "N"))
		}
		counts[outcome]++
		for step, seconds := range r.Seconds {
			longest[step] = max(longest[step], seconds)
		}
		if took = append(took, r.ended.Sub(r.began)); r.ended.After(end) {
			end = r.ended
		}
	}
	var table strings.Builder
	for _, outcome := range slices.SortedFunc(maps.Keys(counts), func(a, b string) int { return cmp.Or(counts[b]-counts[a], strings.Compare(a, b)) }) {
		fmt.Fprintf(&table, "\n%6d  %s", counts[outcome], outcome)
	}
	slices.Sort(took)
	round := func(d time.Duration) time.Duration { return d.Round(100 * time.Millisecond) }
	j.t.Logf("%d trials in %s; p50 %s, p99 %s%s", len(results), round(end.Sub(results[0].began)), round(took[len(took)/2]), round(took[len(took)*99/100]), &table)
	table.Reset()
	for _, step := range slices.Sorted(maps.Keys(longest)) {
		fmt.Fprintf(&table, "\n%6.1f  %s", longest[step], step)
	}
	j.t.Logf("the longest call of each step, in seconds:%s", &table)
	j.reportFifths(results)
}

// reportFifths shows whether the job slows down, and what then takes more time.
func (j *job) reportFifths(results []result) {
	var table strings.Builder
	var took [5]time.Duration
	for i := range took {
		part := results[i*len(results)/5 : (i+1)*len(results)/5]
		first, last, tests := &part[0], &part[len(part)-1], 0.0
		for n := range part {
			tests += part[n].CPUSeconds / float64(len(part))
		}
		perTrial := func(from, to float64) float64 { return (to - from) / float64(len(part)-1) }
		took[i] = last.began.Sub(first.began)
		a, b := first.used, last.used
		fmt.Fprintf(&table, "\n%5d %9s %6.2f %8.2f %6.2f %6.2f %7.2f %7d", i+1, took[i].Round(time.Second),
			perTrial(a.busy, b.busy), perTrial(a.daemons, b.daemons), tests, perTrial(a.idle, b.idle), perTrial(a.stolen, b.stolen), b.guests)
	}
	j.t.Logf("the last fifth took %.2f times as long as the second; CPU seconds per trial, and the guests at the end:\nfifth  duration   busy  daemons  tests   idle  stolen  guests%s",
		took[4].Seconds()/took[1].Seconds(), &table)
}

// fail reports a failed trial, and the events and log lines of its sandboxes for the first few that have any.
func (j *job) fail(r result) {
	const detailed = 5
	j.t.Errorf("trial %d, %s to %s, with %v: %s: %s", r.Number, r.began.Format(clock), r.ended.Format(clock), r.Sandboxes, r.Step, r.Error)
	if len(r.Sandboxes) == 0 || j.failures == detailed {
		return
	}
	j.failures++
	for _, id := range r.Sandboxes {
		for _, project := range jobProjects() {
			events, _ := j.cluster.Client().WithProject(project).ListEvents(j.t.Context(), client.ListEventsOptions{SandboxID: id})
			for _, e := range events {
				j.t.Logf("  %s %s on %s: %s", e.Time.Format(clock), e.Type, e.NodeID, e.Message)
			}
		}
		for _, m := range j.hosts() {
			for _, line := range m.LogLines(id, 10) {
				j.t.Logf("  %s: %s", m.Name, line)
			}
		}
	}
}

func (j *job) hosts() []*harness.Machine {
	return slices.Concat(j.cluster.Servers, j.cluster.Nodes)
}
