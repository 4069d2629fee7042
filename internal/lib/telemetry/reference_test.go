package telemetry_test

import (
	"cmp"
	"flag"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/lib/releasetest"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

var update = flag.Bool("update", false, "write docs/reference/events-metrics.md anew")

const reference = "../../../docs/reference/events-metrics.md"

// metric is a metric defined in the source code.
type metric struct{ name, kind, labels, help string }

// TestReference checks that the page has every event type and metric.
func TestReference(t *testing.T) {
	var b strings.Builder
	b.WriteString("# Events and metrics\n\nGenerated from the code; `go test ./internal/lib/telemetry -update` writes it anew.\n\n" +
		"## Events\n\n`cloister events --type TYPE` shows those of one type.\n\n| Type | Meaning |\n|---|---|\n")
	for _, e := range cluster.EventTypes() {
		fmt.Fprintf(&b, "| `%s` | %s |\n", e.Name, e.Meaning)
	}
	b.WriteString("\n## Metrics\n\nThose of the Go runtime and of the process (`go_`, `process_`) come with them.\n\n" +
		"| Metric | Kind | Labels | Meaning |\n|---|---|---|---|\n")
	for _, m := range metrics(t) {
		fmt.Fprintf(&b, "| `%s` | %s | %s | %s |\n", m.name, m.kind, m.labels, m.help)
	}
	if *update {
		if err := os.WriteFile(reference, []byte(b.String()), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if got, err := os.ReadFile(reference); err != nil || string(got) != b.String() {
		t.Errorf("%s is out of date (%v): run `go test ./internal/lib/telemetry -update`", reference, err)
	}
}

// TestReleasedNamesRemain checks that the event types and metrics of earlier releases still exist.
func TestReleasedNamesRemain(t *testing.T) {
	var names []string
	for _, e := range cluster.EventTypes() {
		names = append(names, e.Name)
	}
	for _, m := range metrics(t) {
		names = append(names, m.name)
	}
	releasetest.Check(t, names)
}

// metrics parses the source code, because most metrics are registered only in a running daemon.
func metrics(tb testing.TB) []metric {
	tb.Helper()
	var files []string
	err := filepath.WalkDir("../..", func(path string, _ fs.DirEntry, err error) error {
		if strings.HasSuffix(path, ".go") {
			files = append(files, path)
		}
		return err
	})
	if err != nil {
		tb.Fatal(err)
	}
	var all []metric
	for _, file := range files {
		if strings.HasSuffix(file, "_test.go") {
			continue
		}
		parsed, err := parser.ParseFile(token.NewFileSet(), file, nil, 0)
		if err != nil {
			tb.Fatal(err)
		}
		ast.Inspect(parsed, func(n ast.Node) bool {
			if call, ok := n.(*ast.CallExpr); ok {
				if m := metricOf(call); m.name != "" {
					all = append(all, m)
				}
			}
			return true
		})
	}
	slices.SortFunc(all, func(x, y metric) int { return cmp.Compare(x.name, y.name) })
	return slices.Compact(all)
}

// metricOf reads New...(prometheus.Opts{Name, Help}, labels), and calls with the name and the help first.
func metricOf(call *ast.CallExpr) (m metric) {
	if len(call.Args) == 0 {
		return m
	}
	if opts, ok := call.Args[0].(*ast.CompositeLit); ok {
		for _, e := range opts.Elts {
			field, ok := e.(*ast.KeyValueExpr)
			if !ok {
				continue
			}
			name, ok := field.Key.(*ast.Ident)
			if !ok {
				continue
			}
			switch name.Name {
			case "Name":
				m.name = textOf(field.Value)
			case "Help":
				m.help = textOf(field.Value)
			case "ConstLabels":
				m.labels = labelsOf(field.Value)
			}
		}
	} else if len(call.Args) > 1 {
		m.name, m.help = textOf(call.Args[0]), textOf(call.Args[1])
	}
	if !strings.HasPrefix(m.name, "cloister_") || m.help == "" {
		return metric{}
	}
	m.kind = "gauge"
	if made, ok := call.Fun.(*ast.SelectorExpr); ok && strings.Contains(made.Sel.Name, "Histogram") {
		m.kind = "histogram"
	} else if strings.HasSuffix(m.name, "_total") {
		m.kind = "counter"
	}
	for _, arg := range call.Args[1:] {
		m.labels = cmp.Or(labelsOf(arg), m.labels)
	}
	return m
}

// labelsOf reads the names of labels: of a list, or the keys of a map.
func labelsOf(e ast.Expr) string {
	list, ok := e.(*ast.CompositeLit)
	if !ok {
		return ""
	}
	var names []string
	for _, e := range list.Elts {
		if pair, ok := e.(*ast.KeyValueExpr); ok {
			e = pair.Key
		}
		names = append(names, "`"+textOf(e)+"`")
	}
	return strings.Join(names, ", ")
}

func textOf(e ast.Expr) string {
	lit, ok := e.(*ast.BasicLit)
	if !ok {
		return ""
	}
	text, _ := strconv.Unquote(lit.Value) // empty for other literals
	return text
}
