package main

import (
	"cmp"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"text/tabwriter"
	"time"
)

const slowestShown = 30

// totals are the figures of one suite.
type totals struct {
	passed, failed, cached int
	// wall is the time from the suite's first start to its last end. Suites overlap.
	wall, cpu time.Duration
	results   []*result
}

func (r *run) totals(name string) totals {
	var t totals
	var start, end time.Time
	for _, o := range r.outcomes[name] {
		if start.IsZero() || o.start.Before(start) {
			start = o.start
		}
		if o.end.After(end) {
			end = o.end
		}
		t.cpu += o.cpu
		t.results = append(t.results, o.results...)
	}
	t.wall = end.Sub(start)
	for _, res := range t.results {
		if res.passed {
			t.passed++
		} else {
			t.failed++
		}
		if res.cached {
			t.cached++
		}
	}
	return t
}

// summarize prints the summary of the run and reports whether all tests passed.
func (r *run) summarize(eventsPath string) bool {
	var sum totals
	var rows strings.Builder
	for _, name := range suiteNames(r.selected) {
		t := r.totals(name)
		fmt.Fprintf(&rows, "%s\t%d\t%d\t%d\t%s\t%s\n", name, t.passed, t.failed, t.cached, t.wall.Round(time.Second), t.cpu.Round(time.Second))
		sum.passed, sum.failed, sum.results = sum.passed+t.passed, sum.failed+t.failed, append(sum.results, t.results...)
	}
	printSlowest(r.out, sum.results)
	printProblems(r.out, sum.results)
	table := tabwriter.NewWriter(r.out, 0, 0, 2, ' ', 0)
	_, _ = fmt.Fprintf(table, "\nSUITE\tPASSED\tFAILED\tCACHED\tWALL\tCPU\n%s", rows.String())
	_ = table.Flush()
	r.printOmitted()
	_, _ = fmt.Fprintf(r.out, "Events: %s\nTotal time: %s\n%d passed, %d failed\n", eventsPath, time.Since(r.started).Round(time.Second), sum.passed, sum.failed)
	return sum.failed == 0
}

func printSlowest(out io.Writer, results []*result) {
	slowest := slices.SortedStableFunc(slices.Values(results), func(a, b *result) int { return cmp.Compare(b.wall, a.wall) })
	_, _ = fmt.Fprintf(out, "\nSlowest tests:\n%8s %8s\n", "WALL", "CPU")
	for _, res := range slowest[:min(len(slowest), slowestShown)] {
		cpu := "-"
		if res.cpu > 0 {
			cpu = seconds(res.cpu)
		}
		_, _ = fmt.Fprintf(out, "%8s %8s  %s\n", seconds(res.wall), cpu, res.title())
	}
}

// printProblems lists retries and failures.
func printProblems(out io.Writer, results []*result) {
	var retries, failures []string
	for _, res := range results {
		for _, what := range res.retries {
			retries = append(retries, "  "+res.title()+": "+what+"\n")
		}
		if !res.passed {
			failures = append(failures, "  "+res.title()+": "+cmp.Or(res.reason, "failed")+"\n"+excerpt(res))
		}
	}
	_, _ = fmt.Fprintf(out, "\nRetries: %d\n%s", len(retries), strings.Join(retries, ""))
	_, _ = fmt.Fprintf(out, "Failures: %d\n%s", len(failures), strings.Join(failures, ""))
}

var (
	messageLine = regexp.MustCompile(`^\s*\S+\.go:\d+:|^panic: `)
	// harnessLine matches the daemon logs and the standard error of commands, which the harness adds to a test's output.
	harnessLine = regexp.MustCompile(`: end of the (daemon's log|log of \S+):|: (\S+: )?(cloister|env|sh) \[`)
)

// excerpt returns the first errors of a failed test, or its last messages if it has reported none. A reader who sees only the end of a long
// log needs them.
func excerpt(res *result) string {
	const maxErrors, maxMessages = 8, 4
	lines := res.errors[:min(len(res.errors), maxErrors)]
	if len(lines) == 0 {
		lines = filter(res.output, func(line string) bool { return messageLine.MatchString(line) && !harnessLine.MatchString(line) })
		lines = lines[max(0, len(lines)-maxMessages):]
	}
	var out strings.Builder
	for _, line := range lines {
		fmt.Fprintf(&out, "      %.300s\n", strings.TrimSpace(line))
	}
	return out.String()
}

// printOmitted lists the suites of the tiers above those that ran.
func (r *run) printOmitted() {
	_, _ = fmt.Fprintln(r.out)
	highest := slices.MaxFunc(r.selected, func(a, b part) int { return cmp.Compare(a.tier, b.tier) }).tier
	for t := highest + 1; t <= tierFull; t++ {
		if left := filter(r.all, func(p part) bool { return p.tier == t && (t != tierSlow || r.passed.due(p)) }); len(left) > 0 {
			_, _ = fmt.Fprintf(r.out, "Left to `make %s`: %s\n", t.target(), strings.Join(suiteNames(left), ", "))
		}
	}
}

func seconds(d time.Duration) string { return fmt.Sprintf("%.1fs", d.Seconds()) }
