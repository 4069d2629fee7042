package main

import (
	"fmt"
	"path"
	"slices"
	"strings"
)

// batch is one `go test` command.
type batch struct {
	packages []string
	tests    []testFunc
	// skip names the tests of its packages that belong to other parts.
	skip []string
}

// batchJobs returns the `go test` commands of a batch part: first for the packages that always run, then for those whose results may
// come from Go's test cache. The former keep their binaries below bin/tests, because Go does not cache a link.
func (r *run) batchJobs(s part, tests []testFunc) []job {
	var always, cached []batch
	for _, b := range r.byPackage(s, tests) {
		if b.tests[0].usesHost || r.name == tierFull.target() {
			always = merge(always, b, func(other batch) bool { return b.sharesBinary(other) || b.skipsClash(other) })
		} else {
			cached = merge(cached, b, b.skipsClash)
		}
	}
	var jobs []job
	toolexec := "-toolexec=" + r.toolexec
	for i, b := range always {
		jobs = append(jobs, b.job(s, toolexec, "-count=1", "-ldflags=-s -w", fmt.Sprintf("-o=bin/tests/%s-%s-%d/", s.suite, s.tier.target(), i)))
	}
	for _, b := range cached {
		jobs = append(jobs, b.job(s, toolexec))
	}
	return jobs
}

// byPackage returns a batch for each package of a part's tests.
func (r *run) byPackage(s part, tests []testFunc) []batch {
	var batches []batch
	index := map[string]int{}
	for _, t := range tests {
		if _, seen := index[t.pkg]; !seen {
			index[t.pkg] = len(batches)
			batches = append(batches, batch{packages: []string{"./" + t.pkg}})
		}
		b := &batches[index[t.pkg]]
		b.tests = append(b.tests, t)
	}
	for _, t := range r.tests {
		if i, own := index[t.pkg]; own && s.match(t) > 0 && !s.runs(r.all, t) {
			batches[i].skip = append(batches[i].skip, t.name)
		}
	}
	return batches
}

// merge adds b to the first batch that it does not conflict with, or else appends it.
func merge(batches []batch, b batch, conflicts func(batch) bool) []batch {
	for i, to := range batches {
		if !conflicts(to) {
			batches[i] = batch{append(to.packages, b.packages...), append(to.tests, b.tests...), append(to.skip, b.skip...)}
			return batches
		}
	}
	return append(batches, b)
}

// skipsClash reports whether one batch skips a name that the other runs. `go test -skip` applies to all packages of a command.
func (b batch) skipsClash(other batch) bool {
	return slices.ContainsFunc(b.tests, other.skips) || slices.ContainsFunc(other.tests, b.skips)
}

func (b batch) skips(t testFunc) bool { return slices.Contains(b.skip, t.name) }

// sharesBinary reports whether both batches have a package with the same directory name, which `go test -o` uses for the binary.
func (b batch) sharesBinary(other batch) bool {
	return slices.ContainsFunc(b.packages, func(own string) bool {
		return slices.ContainsFunc(other.packages, func(pkg string) bool { return path.Base(pkg) == path.Base(own) })
	})
}

// job returns the batch's command. `make lint` runs vet.
func (b batch) job(s part, flags ...string) job {
	args := slices.Concat([]string{"go", "test", "-json", "-vet=off", "-timeout=" + s.timeout.String(), "-skip=^(" + strings.Join(b.skip, "|") + ")$"}, flags, b.packages)
	return job{part: s, tests: b.tests, command: func() ([]string, error) { return args, nil }}
}
