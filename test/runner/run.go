package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
)

// fixedSeed is TEST_SEED in every run except `make test-full` and repetitions. Its chaos plan has each kind of fault (TestPlanOfCI).
const fixedSeed = "5"

// run executes the selected suites.
type run struct {
	options
	// name is the runner's command. It names the events file.
	name          string
	out           io.Writer
	all, selected []part
	tests         []testFunc
	passed        passRecords
	history       history
	status        *status
	// done has the tests that the run omits, by title.
	done map[string]bool

	mu       sync.Mutex // guards out, events and outcomes while jobs run
	events   io.Writer
	outcomes map[string][]outcome // by suite
}

var errFailed = errors.New("tests failed")

// execute runs every job, also after a failure, and prints the summary.
func (r *run) execute(ctx context.Context) error {
	if len(r.selected) == 0 {
		_, err := fmt.Fprintln(r.out, "No slow suite is due: each has passed on this host with its current inputs.")
		return err
	}
	if r.repeat <= 1 { // otherwise a later pass would replace a failure
		r.history = openHistory(ctx, r.historyDir)
	}
	if err := r.omitPassed(ctx); err != nil || len(r.selected) == 0 {
		return err
	}
	r.status = newStatus(r.out, r.started)
	r.out = r.status
	stopStatus := r.status.show(ctx)
	defer stopStatus()
	_, _ = fmt.Fprintf(r.out, "Running suites: %s\n", strings.Join(suiteNames(r.selected), ", "))
	if err := r.prepare(ctx); err != nil {
		return err
	}
	jobs, err := r.jobs(ctx)
	if err != nil {
		return err
	}
	path := filepath.Join("bin", "test-results", r.name+".json")
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil { //nolint:gosec // the user who called sudo reads it
		return err
	}
	events, err := os.Create(path) //nolint:gosec // below bin
	if err != nil {
		return err
	}
	r.events, r.outcomes = events, map[string][]outcome{}
	if err := errors.Join(r.schedule(ctx, jobs), events.Close()); err != nil {
		return err
	}
	stopStatus()
	for _, s := range r.selected {
		if s.tier == tierSlow && r.name != "run" && r.since == "" { // single tests say nothing about the rest
			err = errors.Join(err, r.passed.record(s, r.totals(s.suite).failed == 0))
		}
	}
	if !r.summarize(path) {
		return errors.Join(errFailed, err)
	}
	return err
}

// omitPassed removes the tests that have passed since r.since, and the parts that have no others.
func (r *run) omitPassed(ctx context.Context) error {
	if r.since == "" {
		return nil
	}
	results, err := r.history.latest(ctx, r.since)
	if err != nil {
		return err
	}
	r.done = map[string]bool{}
	for title, result := range results {
		r.done[title] = result.status == statusPassed
	}
	if r.selected = filter(r.selected, func(p part) bool { return len(r.testsOf(p)) > 0 }); len(r.selected) == 0 {
		_, err = fmt.Fprintf(r.out, "All of these tests have passed since %s.\n", r.since)
	}
	return err
}

// testsOf returns the tests of a part that are left to run.
func (r *run) testsOf(p part) []testFunc {
	return filter(r.tests, func(t testFunc) bool { return !r.done[t.title()] && p.runs(r.all, t) })
}

// prepare runs the make targets that the suites need. Packaging replaces the embedded binaries, so a build for this host follows it.
// Only the full tier runs the releases before the last, and so needs their sentry in the binary.
func (r *run) prepare(ctx context.Context) error {
	build := ""
	for _, s := range r.selected {
		if len(s.prepare) == 0 {
			continue
		}
		build = "lean"
		_, _ = fmt.Fprintf(r.out, "Preparing suite %s: make %s\n", s.suite, strings.Join(s.prepare, " "))
		if _, err := output(ctx, ".", "make", s.prepare...); err != nil {
			return err
		}
	}
	if _, err := os.Stat("Makefile"); err == nil && slices.ContainsFunc(r.selected, func(p part) bool { return p.tier == tierFull }) {
		build = "build"
	}
	if build == "" {
		return nil
	}
	_, err := output(ctx, ".", "make", build)
	return err
}

// schedule starts the jobs in order, each as soon as enough slots are free.
func (r *run) schedule(ctx context.Context, jobs []job) error {
	programs, err := os.MkdirTemp("", "cloister-test-programs-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(programs) }() // the system deletes what remains
	env := []string{"REQUIRE_HOSTS=1", "CGO_ENABLED=0", "TEST_PROGRAMS=" + programs}
	if _, set := os.LookupEnv("TEST_SEED"); !set && r.name != tierFull.target() && r.repeat <= 1 { //nolint:forbidigo // a setting of the tests
		env = append(env, "TEST_SEED="+fixedSeed)
	}
	r.status.jobs.Store(int64(len(jobs)))
	if r.repeat > 1 {
		defer loadCPUs(ctx)()
	}
	var running sync.WaitGroup
	free := newSlots(r.slots, cpuIdle())
	for _, j := range jobs {
		weight := min(cmp.Or(j.part.weight, 1), r.slots)
		if slices.Contains(j.part.alone, j.tests[0].name) {
			running.Wait()
			weight = r.slots
		}
		if free.acquire(ctx, weight) != nil {
			break
		}
		running.Go(func() {
			defer free.release(weight)
			o := j.execute(ctx, env, passCounter{&r.status.passed})
			r.status.finished.Add(1)
			r.report(j, o, ctx.Err() != nil)
		})
	}
	running.Wait()
	return context.Cause(ctx)
}

// report stores a job's outcome, and prints one line for the job and the output of its failed tests.
func (r *run) report(j job, o outcome, interrupted bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.outcomes[j.part.suite] = append(r.outcomes[j.part.suite], o)
	if _, err := r.events.Write(o.events); err != nil {
		_, _ = fmt.Fprintf(r.out, "Cannot store the test events: %v\n", err)
	}
	if interrupted { // its tests have not failed
		return
	}
	if err := r.history.add(j.tests, o.results); err != nil {
		_, _ = fmt.Fprintf(r.out, "Cannot store the results: %v\n", err)
	}
	status, title := statusPassed, o.results[0].title()
	if j.part.batch {
		title = fmt.Sprintf("%d %s tests", len(j.tests), j.part.suite)
	}
	for _, failure := range slices.DeleteFunc(slices.Clone(o.results), func(res *result) bool { return res.passed }) {
		status = statusFailed
		_, _ = fmt.Fprintf(r.out, "\n=== Output of %s\n%s\n", failure.title(), strings.Join(failure.output, ""))
	}
	_, _ = fmt.Fprintf(r.out, "%-4s %7s wall %7s CPU  %s\n", status, seconds(o.end.Sub(o.start)), seconds(o.cpu), title)
}
