package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"
)

// job is one process: a single test, or all tests of a batch part.
type job struct {
	part  part
	tests []testFunc
	// command returns the process's command line. It compiles the test binary if necessary.
	command func() ([]string, error)
	dir     string
	// slack is the process's timer slack. Zero keeps the runner's.
	slack time.Duration
}

// binaries compiles each test binary once.
type binaries struct {
	dir      string
	toolexec string
	builders map[string]func() (string, error)
}

// of returns a function that compiles a package's test binary on its first call and returns the path.
func (b *binaries) of(ctx context.Context, pkg, tag string) func() (string, error) {
	path := filepath.Join(b.dir, strings.Trim(strings.ReplaceAll(pkg, "/", "-")+"-"+tag, "-")+".test")
	if b.builders[path] == nil {
		b.builders[path] = sync.OnceValues(func() (string, error) {
			_, err := output(ctx, ".", "go", "test", "-c", "-vet=off", "-toolexec="+b.toolexec, "-ldflags=-s -w", "-tags="+tag, "-o", path, "./"+pkg)
			return path, err
		})
	}
	return b.builders[path]
}

// jobs returns the processes of the selected suites, in the order in which they start.
func (r *run) jobs(ctx context.Context) ([]job, error) {
	dir, err := filepath.Abs(filepath.Join("bin", "tests"))
	if err != nil {
		return nil, err
	}
	test2json, err := output(ctx, ".", "go", "tool", "-n", "test2json")
	if err != nil {
		return nil, err
	}
	built := &binaries{dir: dir, toolexec: r.toolexec, builders: map[string]func() (string, error){}}
	var jobs []job
	for _, s := range r.selected {
		tests := r.testsOf(s)
		if s.batch {
			jobs = append(jobs, r.batchJobs(s, tests)...)
			continue
		}
		for _, t := range tests {
			binary := built.of(ctx, t.pkg, s.tag)
			jobs = append(jobs, job{part: s, tests: []testFunc{t}, dir: t.pkg, command: func() ([]string, error) {
				path, err := binary()
				return []string{
					strings.TrimSpace(test2json), "-t", "-p", module + t.pkg, path,
					"-test.v=test2json", "-test.paniconexit0", "-test.timeout=" + s.timeout.String(), "-test.run=^" + t.name + "$",
				}, err
			}})
		}
	}
	for i, j := range jobs {
		if j.part.tier < tierSlow && r.name != tierFull.target() {
			jobs[i].slack = timerSlack
		}
	}
	jobs = slices.Repeat(jobs, max(r.repeat, 1))
	slices.SortStableFunc(jobs, func(a, b job) int { return b.priority() - a.priority() })
	return jobs, nil
}

// priority orders the jobs. Heavy and long ones start first, so that short ones fill the end of a run. Those that run alone start last.
func (j job) priority() int {
	switch name := j.tests[0].name; {
	case slices.Contains(j.part.alone, name):
		return -1
	case slices.Contains(j.part.first, name):
		return j.part.weight + 1
	default:
		return j.part.weight
	}
}

// outcome is what a finished job produced.
type outcome struct {
	events  []byte
	results []*result
	// cpu includes the child processes that the job waited for.
	cpu        time.Duration
	start, end time.Time
}

// execute runs the job with env added to the environment. watcher also receives its output.
func (j job) execute(ctx context.Context, env []string, watcher io.Writer) outcome {
	o := outcome{start: time.Now()}
	var events bytes.Buffer
	args, err := j.command()
	if err != nil {
		fmt.Fprintln(&events, err)
	} else {
		cmd := exec.CommandContext(ctx, args[0], args[1:]...) //nolint:gosec // the runner's own commands
		out := io.MultiWriter(&events, watcher)
		cmd.Dir, cmd.Stdout, cmd.Stderr = j.dir, out, out
		cmd.Env = append(slices.DeleteFunc(cmd.Environ(), isDeveloperSetting), env...)
		if j.part.tier < tierFull {
			cmd.Env = append(cmd.Env, "TEST_LAST_RELEASE_ONLY=1")
		}
		cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
		cmd.WaitDelay = 10 * time.Second
		if err = startWithSlack(cmd, j.slack); err == nil {
			err = cmd.Wait()
		}
		if cmd.ProcessState != nil {
			o.cpu = cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
		}
	}
	o.end, o.events = time.Now(), events.Bytes()
	o.results = parseResults(j.part.suite, j.tests, o.events, err)
	if !j.part.batch {
		o.results[0].cpu = o.cpu
	}
	return o
}

// isDeveloperSetting reports whether a variable could point a test at the developer's own cluster, or change a test's daemon.
// CLOISTER_STORAGE is meant for the harness.
func isDeveloperSetting(entry string) bool {
	return strings.HasPrefix(entry, "E2B_") || strings.HasPrefix(entry, "CLOISTER_") && !strings.HasPrefix(entry, "CLOISTER_STORAGE=")
}
