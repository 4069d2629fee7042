// Package sourcetest lets tests check rules about the repository's own source.
package sourcetest

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// Root returns the root directory of the repository.
func Root(t *testing.T) string {
	t.Helper()
	dir, err := os.Getwd()
	for ; err == nil && dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if _, err := os.Stat(filepath.Join(dir, "go.mod")); err == nil {
			return dir
		}
	}
	t.Fatalf("no go.mod above the working directory: %v", err)
	return ""
}

// Rule restricts which functions may make some calls.
type Rule struct {
	// Dirs are searched recursively, without tests and their support packages. They are relative to the directory internal.
	Dirs []string
	// Calls matches the text of the restricted calls. A function that also makes a call that matches Unless is allowed. Unless may be empty.
	Calls, Unless string
	// Exceptions is a file with one "PACKAGE FUNCTION" per line. Lines that start with '#' give the reasons.
	Exceptions string
	// Advice is printed for a violation.
	Advice string
}

// Check fails for each function that violates the rule, and for each exception that is not needed.
func (r *Rule) Check(t *testing.T) {
	t.Helper()
	found := r.violations(t)
	text, err := os.ReadFile(r.Exceptions)
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(text)) {
		if line = strings.TrimSpace(line); line != "" && line[0] != '#' && found[line] == "" {
			t.Errorf("%s: remove the needless line %q", r.Exceptions, line)
		}
		delete(found, line)
	}
	for _, name := range slices.Sorted(maps.Keys(found)) {
		t.Errorf("%s calls %.70s: %s, or give the reason in %s", name, found[name], r.Advice, r.Exceptions)
	}
}

// violations maps functions to one of their restricted calls.
func (r *Rule) violations(t *testing.T) map[string]string {
	t.Helper()
	restricted, allowed, found := regexp.MustCompile(r.Calls), regexp.MustCompile(r.Unless), map[string]string{}
	base := filepath.Join(Root(t), "internal")
	for _, path := range sources(t, base, r.Dirs) {
		file, err := parser.ParseFile(token.NewFileSet(), filepath.Join(base, path), nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		for _, decl := range file.Decls {
			fn, ok := decl.(*ast.FuncDecl)
			if !ok {
				continue
			}
			calls := callsIn(fn)
			if i := slices.IndexFunc(calls, restricted.MatchString); i >= 0 && (r.Unless == "" || !slices.ContainsFunc(calls, allowed.MatchString)) {
				found[filepath.Dir(path)+" "+fn.Name.Name] = calls[i]
			}
		}
	}
	return found
}

func sources(t *testing.T, base string, dirs []string) (paths []string) {
	t.Helper()
	excluded := regexp.MustCompile(`_test\.go$|(test|testdata|/gen)/`)
	for _, dir := range dirs {
		err := fs.WalkDir(os.DirFS(base), dir, func(path string, _ fs.DirEntry, err error) error {
			if strings.HasSuffix(path, ".go") && !excluded.MatchString(path) {
				paths = append(paths, path)
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	return paths
}

func callsIn(fn *ast.FuncDecl) (calls []string) {
	for node := range ast.Preorder(fn) {
		if call, ok := node.(*ast.CallExpr); ok {
			calls = append(calls, types.ExprString(call))
		}
	}
	return calls
}
