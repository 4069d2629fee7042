package main

import (
	"fmt"
	"go/ast"
	"go/build/constraint"
	"go/doc"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
)

// testFunc is a function that `go test` runs by default: a test, a fuzz test's seed corpus, or an example with output.
type testFunc struct {
	// pkg is the package's directory, relative to the module root.
	pkg, name string
	// file is the base name of the source file.
	file string
	// constraint is the file's //go:build line, or nil.
	constraint constraint.Expr
	// usesHost is set if a test file of the package runs programs or checks for root. Go's test cache does not see such inputs.
	usesHost bool
}

// builtWith reports whether a build for this host with one extra tag, or none, includes the test.
func (t testFunc) builtWith(tag string) bool {
	return t.constraint == nil || t.constraint.Eval(func(name string) bool {
		return name == tag || name == runtime.GOOS || name == runtime.GOARCH || name == "unix"
	})
}

var (
	testName = regexp.MustCompile(`^(Test|Fuzz)($|\P{Ll})`)
	hostUse  = regexp.MustCompile(`"os/exec"|\.Gete?uid\(\)|\bNeedRoot\(`)
)

// ignoredDir reports whether a directory holds no packages of the module.
func ignoredDir(name string) bool {
	return name == "testdata" || name == "node_modules" || name[0] == '.' || name[0] == '_'
}

// findTests returns the test functions below root, regardless of build constraints.
func findTests(root string) ([]testFunc, error) {
	var tests []testFunc
	usesHost := map[string]bool{}
	err := filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		name := entry.Name()
		if entry.IsDir() && path != root && ignoredDir(name) {
			return filepath.SkipDir
		}
		if entry.IsDir() || !strings.HasSuffix(name, "_test.go") {
			return nil
		}
		pkg, err := filepath.Rel(root, filepath.Dir(path))
		if err != nil {
			return err
		}
		source, err := os.ReadFile(path) //nolint:gosec // a file of the repository
		if err != nil {
			return err
		}
		usesHost[pkg] = usesHost[pkg] || hostUse.Match(source)
		found, err := parseTests(path, pkg, source)
		tests = append(tests, found...)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("find tests: %w", err)
	}
	for i := range tests {
		tests[i].usesHost = usesHost[tests[i].pkg]
	}
	return tests, nil
}

func parseTests(path, pkg string, source []byte) ([]testFunc, error) {
	// A syntax error leaves a partial tree. The compiler reports the error later, for that package only.
	file, err := parser.ParseFile(token.NewFileSet(), path, source, parser.ParseComments|parser.SkipObjectResolution)
	if file == nil {
		return nil, err
	}
	var expr constraint.Expr
	for _, group := range file.Comments {
		for _, c := range group.List {
			if c.Pos() > file.Package || !constraint.IsGoBuild(c.Text) {
				continue
			}
			if expr, err = constraint.Parse(c.Text); err != nil {
				return nil, fmt.Errorf("%s: %w", path, err)
			}
		}
	}
	var tests []testFunc
	for _, decl := range file.Decls {
		if f, ok := decl.(*ast.FuncDecl); ok && f.Recv == nil && f.Name.Name != "TestMain" && testName.MatchString(f.Name.Name) {
			tests = append(tests, testFunc{pkg: pkg, name: f.Name.Name, file: filepath.Base(path), constraint: expr})
		}
	}
	for _, example := range doc.Examples(file) {
		if example.Output != "" || example.EmptyOutput {
			tests = append(tests, testFunc{pkg: pkg, name: "Example" + example.Name, file: filepath.Base(path), constraint: expr})
		}
	}
	return tests, nil
}
