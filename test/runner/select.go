package main

import (
	"fmt"
	"slices"
	"strings"
)

// selectParts returns the parts that a make target runs. With names, it returns only parts of those suites, due or not.
func selectParts(all []part, target string, names []string, due func(part) bool) ([]part, error) {
	selected := filter(all, func(p part) bool { return p.tier.target() == target || target == tierFull.target() })
	if len(selected) == 0 {
		return nil, fmt.Errorf("unknown command %q: want %s", target, commands)
	}
	if len(names) == 0 {
		return filter(selected, func(p part) bool { return target != tierSlow.target() || due(p) }), nil
	}
	for _, name := range names {
		i := slices.IndexFunc(all, func(p part) bool { return p.suite == name })
		if i < 0 {
			return nil, fmt.Errorf("unknown suite %q: want one of %s", name, strings.Join(suiteNames(all), ", "))
		}
		if !slices.Contains(suiteNames(selected), name) {
			return nil, fmt.Errorf("suite %s has no tests in `make %s`: try `make %s SUITES=%[1]s`", name, target, all[i].tier.target())
		}
	}
	return filter(selected, func(p part) bool { return slices.Contains(names, p.suite) }), nil
}

// selectTests returns the tests of any tier that have one of the names, and their parts. Each test gets its own process.
func selectTests(all []part, tests []testFunc, names []string) ([]part, []testFunc, error) {
	if len(names) == 0 {
		return nil, nil, fmt.Errorf("missing test name: %s lists all", listCommand)
	}
	tests = filter(tests, func(t testFunc) bool {
		return slices.Contains(names, t.name) && slices.ContainsFunc(all, func(p part) bool { return p.runs(all, t) })
	})
	for _, name := range names {
		if !slices.ContainsFunc(tests, func(t testFunc) bool { return t.name == name }) {
			return nil, nil, fmt.Errorf("test %q does not exist, or runs only inside another test: %s lists all", name, listCommand)
		}
	}
	selected := filter(all, func(p part) bool {
		return slices.ContainsFunc(tests, func(t testFunc) bool { return p.runs(all, t) })
	})
	for i := range selected {
		selected[i].batch = false
	}
	return selected, tests, nil
}
