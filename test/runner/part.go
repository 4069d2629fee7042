package main

import (
	"math"
	"path"
	"slices"
	"strings"
	"time"
)

// tier says which make target runs a test. `make test-full` runs all tiers.
type tier int

const (
	// tierQuick runs in `make test`.
	tierQuick tier = iota
	// tierIntegration runs in `make test-integration`.
	tierIntegration
	// tierSlow runs in `make test-slow` when its inputs have changed.
	tierSlow
	// tierFull runs only in `make test-full`.
	tierFull
	tierCount = int(iota)
)

// target returns the tier's make target, which is also the runner's command.
func (t tier) target() string {
	return [tierCount]string{"test", "test-integration", "test-slow", "test-full"}[t]
}

// suite is the set of tests on one subject.
type suite struct {
	name, subject string
	parts         []part
}

// part is the tests of a suite that share a tier and a way to run.
type part struct {
	// suite is the name of the suite. allParts sets it.
	suite string
	tier  tier
	// paths are directories, or patterns of test files. A trailing "/..." includes subdirectories.
	paths []string
	// tag is the build tag that the tests need, if any.
	tag string
	// tests limits the part to these functions. A test that no part names belongs to the part with the longest matching path.
	tests []string
	// first are long tests that would otherwise start last and delay the end of the run.
	first []string
	// alone are tests that compare a measurement with a threshold, start dozens of sandboxes at once, or need timely elections. They take
	// all slots. A batch part cannot have any.
	alone []string
	// nested is a build tag of tests that the part's own tests compile and run inside a VM.
	nested string
	// batch runs all packages with one `go test` command instead of one process per test.
	batch bool
	// weight is the number of slots that one process takes. The default is 1.
	weight  int
	timeout time.Duration
	// prepare is a make command line that runs before any test starts.
	prepare []string
	// inputs are the paths whose change makes a slow part due. A suite has at most one slow part.
	inputs []string
}

// allParts returns the parts of all suites.
func allParts() []part {
	var all []part
	for _, s := range suites() {
		for _, p := range s.parts {
			p.suite = s.name
			all = append(all, p)
		}
	}
	return all
}

// match returns the length of the part's longest path that includes the test, or 0 if the part does not compile the test.
func (p part) match(t testFunc) (length int) {
	for _, pattern := range p.paths {
		parent, recursive := strings.CutSuffix(pattern, "/...")
		inFile, _ := path.Match(pattern, t.pkg+"/"+t.file) // TestSuitesNameExistingTestsAndInputs finds a malformed pattern
		if (inFile || t.pkg == parent || recursive && strings.HasPrefix(t.pkg, parent+"/")) && t.builtWith(p.tag) {
			length = max(length, len(parent))
		}
	}
	return length
}

// specificity ranks the parts that could run a test. It is 0 for the others.
func (p part) specificity(t testFunc) int {
	if len(p.tests) == 0 {
		return p.match(t)
	}
	if slices.Contains(p.tests, t.name) && p.match(t) > 0 {
		return math.MaxInt
	}
	return 0
}

// runs reports whether the part runs the test directly.
func (p part) runs(all []part, t testFunc) bool {
	own := p.specificity(t)
	return own > 0 && !slices.ContainsFunc(all, func(other part) bool { return other.specificity(t) > own })
}

// partsOf returns the parts that run the test, directly or inside a VM.
func partsOf(all []part, t testFunc) []part {
	return filter(all, func(p part) bool {
		return p.runs(all, t) || p.nested != "" && t.builtWith(p.nested) && !t.builtWith("")
	})
}

// suiteNames returns the suites that the parts belong to. The parts of a suite must be adjacent.
func suiteNames(parts []part) []string {
	var names []string
	for _, p := range parts {
		names = append(names, p.suite)
	}
	return slices.Compact(names)
}

func filter[T any](all []T, keep func(T) bool) []T {
	return slices.DeleteFunc(slices.Clone(all), func(v T) bool { return !keep(v) })
}
