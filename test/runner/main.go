// Command runner runs the test suites. The Makefile calls it from the module root; CONTRIBUTING.md describes the targets.
//
//	runner test [SUITE...]              the quick tier
//	runner test-integration [SUITE...]  the integration tier
//	runner test-slow [SUITE...]         the slow tier; by default, the suites whose inputs changed since they last passed on this host
//	runner test-full [SUITE...]         all tiers, with random seeds
//	runner run TEST...                  the named test functions
//	runner results                      the stored results of each suite; fails unless all tests have passed
//	runner suites                       the suites and their sizes
//	runner list                         every test function with its suite and tier
//	runner changed [REV]                the packages that differ from REV, and their importers
//
// Each test that starts daemons runs in its own process. A panic or a timeout therefore fails only that test, and tests of
// different packages share the CPUs. The `go test -json` events of a run are stored in bin/test-results.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"syscall"
	"time"
)

const commands = "test, test-integration, test-slow, test-full, run, results, suites, list or changed"

// defaultSlots returns more slots than CPUs, because a daemon test spends about half of its time waiting. With two slots per CPU, two
// CPU-bound suites of weight 2 could run together on two CPUs, and starve the tests beside them.
func defaultSlots() int { return min(runtime.NumCPU()*3/2, 16) }

// options are the flags of a run.
type options struct {
	slots   int
	started time.Time
	// passDir stores the input hash of each slow suite's last pass.
	passDir string
	// historyDir stores the results of each commit.
	historyDir string
	// since is the oldest commit whose stored results count. If it is set, a run omits the tests that have passed.
	since string
	// repeat, if above 1, is how often each test runs. The runner then keeps every CPU busy.
	repeat int
	// toolexec is the command through which Go runs the compiler and the linker, but not the tests. It may be empty.
	toolexec string
}

func main() {
	slots := flag.Int("slots", defaultSlots(), "total weight of concurrent tests while the CPUs are busy")
	started := flag.Int64("started", time.Now().Unix(), "Unix time at which the make target started, for the total in the summary")
	since := flag.String("since", "", "omit the tests that have passed at this `commit` or a later one")
	toolexec := flag.String("toolexec", "", "`command` through which Go runs the compiler and the linker")
	repeat := flag.Int("repeat", 1, "run each test this many times, on busy CPUs")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	cache, err := os.UserCacheDir()
	if err == nil {
		opts := options{
			slots: max(*slots, 1), started: time.Unix(*started, 0), since: *since, toolexec: *toolexec, repeat: *repeat,
			passDir: filepath.Join(cache, "cloister", "passed"), historyDir: filepath.Join(cache, "cloister", "results"),
		}
		err = dispatch(ctx, os.Stdout, opts, flag.Args())
	}
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "runner:", err)
		os.Exit(1) //nolint:forbidigo // this is main
	}
}

func dispatch(ctx context.Context, out io.Writer, opts options, args []string) error {
	if len(args) == 0 {
		return errors.New("missing command: want " + commands)
	}
	if args[0] == "changed" {
		return printChanged(ctx, out, args[1:])
	}
	all := allParts()
	tests, err := findTests(".")
	if err != nil {
		return err
	}
	switch args[0] {
	case "list":
		return printTests(out, all, tests)
	case "results":
		results, err := history{dir: opts.historyDir}.latest(ctx, cmp.Or(opts.since, "HEAD"))
		if err != nil {
			return err
		}
		return printResults(out, all, tests, results)
	case "suites":
		return printSuites(out, all, tests)
	}
	hashes, err := inputHashes(ctx, ".", all)
	if err != nil {
		return err
	}
	r := &run{options: opts, name: args[0], out: out, all: all, tests: tests, passed: passRecords{dir: opts.passDir, hashes: hashes}}
	if r.name == "run" {
		r.selected, r.tests, err = selectTests(all, tests, args[1:])
	} else {
		r.selected, err = selectParts(all, r.name, args[1:], r.passed.due)
	}
	if err != nil {
		return err
	}
	return r.execute(ctx)
}
