package main

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"
)

const module = "github.com/cloister-dev/cloister/"

// retryAttr is the key of the test attribute by which a test reports a retry. See harness.Retried.
const retryAttr = "retry"

// event is one line of `go test -json`.
type event struct {
	Action, Package, ImportPath, Test, Output, OutputType, Key, Value string
	Elapsed                                                           float64
}

// result is the outcome of one top-level test. It has no test name if a package failed outside its tests.
type result struct {
	suite, pkg, test string
	passed           bool
	// cached means that the result came from Go's test cache.
	cached bool
	// reason explains a failure that the test's output does not: a skip, or a missing result.
	reason string
	// cpu is known only for a test that has its own process.
	wall, cpu time.Duration
	// errors are the lines of output that Error and Fatal wrote.
	output, errors []string
	retries        []string

	finished bool
}

func (r *result) title() string { return strings.TrimSpace(r.pkg + " " + r.test) }

// collector turns the events of one process into results.
type collector struct {
	suite   string
	results map[[2]string]*result
	// stray is output that belongs to no package, such as compiler errors.
	stray []string
	// passed has the subtests that passed, by package and name. Their output does not explain a failure.
	passed map[[2]string]bool
}

// parseResults returns a result for each expected test and for each failure outside a test. A skipped test fails, and so does
// an expected test without a result. exitErr is the error of the process that wrote the events.
func parseResults(suite string, expected []testFunc, events []byte, exitErr error) []*result {
	c := collector{suite: suite, results: map[[2]string]*result{}, passed: map[[2]string]bool{}}
	for _, t := range expected {
		c.get(t.pkg, t.name)
	}
	var all []event
	for line := range bytes.Lines(events) {
		var e event
		if json.Unmarshal(line, &e) != nil {
			e = event{Output: string(line)}
		}
		if strings.Contains(e.Test, "/") && (e.Action == "pass" || e.Action == "fail") {
			key := [2]string{e.Package, e.Test}
			before, ranBefore := c.passed[key]
			c.passed[key] = e.Action == "pass" && (before || !ranBefore)
		}
		all = append(all, e)
	}
	for _, e := range all {
		c.add(e)
	}
	results := c.finish()
	if exitErr != nil && !slices.ContainsFunc(results, func(r *result) bool { return !r.passed }) {
		results = append(results, &result{suite: suite, pkg: suite, reason: exitErr.Error(), output: c.stray})
	}
	return results
}

func (c *collector) get(pkg, test string) *result {
	key := [2]string{pkg, test}
	if c.results[key] == nil {
		c.results[key] = &result{suite: c.suite, pkg: pkg, test: test}
	}
	return c.results[key]
}

func (c *collector) add(e event) {
	if e.Package == "" {
		c.stray = append(c.stray, e.Output)
		return
	}
	top, subtest, _ := strings.Cut(e.Test, "/")
	r := c.get(strings.TrimPrefix(e.Package, module), top)
	switch e.Action {
	case "output":
		r.cached = r.cached || e.Test == "" && strings.HasSuffix(e.Output, "\t(cached)\n")
		if !c.passed[[2]string{e.Package, e.Test}] && !strings.HasPrefix(e.Output, "=== ") && !strings.HasPrefix(strings.TrimSpace(e.Output), "--- PASS") {
			r.output = append(r.output, e.Output)
		}
		if e.OutputType == "error" || e.OutputType == "error-continue" {
			r.errors = append(r.errors, e.Output)
		}
	case "attr":
		if e.Key == retryAttr {
			r.retries = append(r.retries, e.Value)
		}
	case "pass", "fail", "skip":
		if e.Action == "skip" && e.Test != "" {
			r.reason = e.Test + " was skipped"
		}
		if subtest == "" {
			// A TestMain can run a test more than once.
			r.finished, r.passed = true, e.Action != "fail" && r.reason == "" && (r.passed || !r.finished)
			r.wall += time.Duration(e.Elapsed * float64(time.Second))
		}
	}
}

// finish returns the results, sorted. Tests that never started are reported once, as the failure of their package.
func (c *collector) finish() []*result {
	var results []*result
	notRun, explained := map[string]int{}, map[string]bool{}
	for _, r := range c.results {
		switch {
		case r.test == "":
			continue
		case !r.finished && len(r.output) == 0:
			notRun[r.pkg]++
			continue
		case !r.finished:
			r.reason = "the process ended before the test did"
		}
		if pkg := c.results[[2]string{r.pkg, ""}]; pkg != nil && pkg.cached {
			r.cached, r.wall = true, 0
		}
		explained[r.pkg] = explained[r.pkg] || !r.passed
		results = append(results, r)
	}
	for pkg, n := range notRun {
		r := c.get(pkg, "")
		r.passed, r.reason = false, fmt.Sprintf("tests without a result: %d", n)
	}
	for _, r := range c.results {
		if r.test == "" && !r.passed && (r.reason != "" || !explained[r.pkg]) {
			r.output = slices.Concat(c.stray, r.output)
			results = append(results, r)
		}
	}
	slices.SortFunc(results, func(a, b *result) int { return cmp.Compare(a.title(), b.title()) })
	return results
}
