package chaos

import (
	"bufio"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// trial is an input line of trials.mjs.
type trial struct {
	Number   int    `json:"number"`
	Key      string `json:"key"`
	Image    string `json:"image"`
	Template string `json:"template"`
	// Bytes is the size of the upload. The command prints five Lines a second.
	Bytes    int `json:"bytes"`
	Lines    int `json:"lines"`
	ExitCode int `json:"exit_code"`
	// Extra is "pause", "fork" or "".
	Extra string `json:"extra"`
}

// result is an output line of trials.mjs, with the times that the test has observed.
type result struct {
	Number    int      `json:"number"`
	Sandboxes []string `json:"sandboxes"`
	// Step is the last one that started.
	Step  string `json:"step"`
	Error string `json:"error"`
	// Wrong means that a call succeeded with a wrong result.
	Wrong bool `json:"wrong"`

	began, ended time.Time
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
		Bytes: 1 + j.rng.IntN(64<<10), Lines: 1 + j.rng.IntN(10), ExitCode: j.rng.IntN(3),
	}
	switch j.rng.IntN(20) {
	case 0, 1:
		t.Extra = "pause"
	case 2:
		t.Extra = "fork"
	case 3:
		t.Bytes = 4 << 20
	case 4:
		t.Lines = 50
	}
	return t
}

// startSDK starts trials.mjs. It exits after its input is closed and all trials have ended.
func (j *job) startSDK() (io.WriteCloser, io.Reader) {
	e2e := filepath.Join(harness.Root(), "test", "e2e")
	harness.InstallPackages(j.t, e2e)
	return j.proxy.Pipe(j.t.Context(), "env", "E2B_DOMAIN="+jobDomain+":3002", "E2B_API_URL=https://api."+jobDomain+":3000", "NODE_EXTRA_CA_CERTS="+j.tlsFile("ca.pem"),
		filepath.Join(e2e, "node_modules/.bin/node"), filepath.Join(e2e, "testdata/trials.mjs"))
}

// run runs all trials, with the steps at even distances between them. Trials wait only if a step is still running when the next is due.
func (j *job) run(steps []maintenance) []result {
	in, out := j.startSDK()
	results, slots, due := make([]result, j.trials), make(chan struct{}, j.workers), make(chan maintenance)
	var mu sync.Mutex
	var done sync.WaitGroup
	done.Go(func() {
		defer close(due)
		defer func() { _ = in.Close() }()
		next := 0
		for n := range j.trials {
			if next < len(steps) && n == (2*next+1)*j.trials/(2*len(steps)) {
				if next++; !send(j, due, steps[next-1]) {
					return
				}
			}
			if !send(j, slots, struct{}{}) {
				return
			}
			mu.Lock()
			results[n] = result{Number: n, Error: "no result", began: time.Now()}
			mu.Unlock()
			_ = json.NewEncoder(in).Encode(j.newTrial(n)) // a failure leaves the trial without a result
		}
	})
	done.Go(func() {
		for lines := bufio.NewScanner(out); lines.Scan(); <-slots {
			r := result{ended: time.Now()}
			if err := json.Unmarshal(lines.Bytes(), &r); err != nil {
				j.t.Errorf("the SDK printed %q", lines.Bytes())
			}
			if r.Error != "" { // a long job reports its failures only after an hour
				j.t.Logf("%s: trial %d failed in %s: %s", r.ended.Format(clock), r.Number, r.Step, r.Error)
			}
			mu.Lock()
			r.began = results[r.Number].began
			results[r.Number] = r
			mu.Unlock()
		}
		go func() { // if the program has crashed, the remaining trials fail
			for range slots {
			}
		}()
	})
	for step := range due {
		began := time.Now()
		step.do()
		j.t.Logf("%s to %s: %s", began.Format(clock), time.Now().Format(clock), step.name)
	}
	done.Wait()
	close(slots)
	return results
}

const clock = "15:04:05.000"

func send[T any](j *job, to chan<- T, v T) bool {
	select {
	case to <- v:
		return true
	case <-j.t.Context().Done():
		return false
	}
}

// variable matches the IDs and numbers in an error.
var variable = regexp.MustCompile(`\b[\w-]*\d[\w-]*\b|\b[a-z]{20}\b`)

// report logs the number of trials by outcome, and the duration of each fifth of the job.
func (j *job) report(results []result) {
	counts, took := map[string]int{}, make([]time.Duration, 0, len(results))
	var end time.Time
	for _, r := range results {
		outcome := "passed"
		if r.Error != "" {
			outcome = fmt.Sprintf("failed in %s: %.160s", r.Step, variable.ReplaceAllString(r.Error, "N"))
		}
		counts[outcome]++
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
	var fifths [5]time.Duration
	for i := range fifths {
		fifths[i] = round(results[(i+1)*len(results)/5-1].began.Sub(results[i*len(results)/5].began))
	}
	j.t.Logf("the fifths took %v; the last %.2f times as long as the second", fifths, fifths[4].Seconds()/fifths[1].Seconds())
}

// fail reports a failed trial, and the events and log lines of its sandboxes for the first few.
func (j *job) fail(r result) {
	const detailed = 5
	j.t.Errorf("trial %d, %s to %s, with %v: %s: %s", r.Number, r.began.Format(clock), r.ended.Format(clock), r.Sandboxes, r.Step, r.Error)
	if j.failures++; j.failures > detailed {
		return
	}
	for _, id := range r.Sandboxes {
		events, _ := j.cluster.Client().ListEvents(j.t.Context(), client.ListEventsOptions{SandboxID: id})
		for _, e := range events {
			j.t.Logf("  %s %s on %s: %s", e.Time.Format(clock), e.Type, e.NodeID, e.Message)
		}
		for _, m := range j.hosts() {
			for _, line := range m.LogLines(id, 10) {
				j.t.Logf("  %s: %s", m.Name, line)
			}
		}
	}
}

func (j *job) hosts() []*harness.Machine {
	return slices.Concat(j.cluster.Servers, j.cluster.Proxies, j.cluster.Nodes)
}
