package main

import (
	"fmt"
	"io"
	"text/tabwriter"
)

const listCommand = "`go run ./test/runner list`"

// printTests prints each test with its suite and its make target.
func printTests(out io.Writer, all []part, tests []testFunc) error {
	for _, t := range tests {
		line := []any{t.pkg, t.name}
		for _, p := range partsOf(all, t) {
			line = append(line, p.suite, p.tier.target())
		}
		if _, err := fmt.Fprintln(out, line...); err != nil {
			return err
		}
	}
	return nil
}

// printSuites prints each suite with its number of tests in each tier.
func printSuites(out io.Writer, all []part, tests []testFunc) error {
	counts := map[string][tierCount]int{}
	for _, t := range tests {
		for _, p := range partsOf(all, t) {
			n := counts[p.suite]
			n[p.tier]++
			counts[p.suite] = n
		}
	}
	table := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	_, _ = fmt.Fprintln(table, "SUITE\tQUICK\tINTEGRATION\tSLOW\tFULL\tSUBJECT")
	for _, s := range suites() {
		n := counts[s.name]
		_, _ = fmt.Fprintf(table, "%s\t%d\t%d\t%d\t%d\t%s\n", s.name, n[tierQuick], n[tierIntegration], n[tierSlow], n[tierFull], s.subject)
	}
	return table.Flush()
}
