// Package releasetest lets a package test that it still has the public names of all releases: routes, fields, flags and the like.
//
// The package under test records them in testdata/released.txt. The test flag -record adds its current names, and never deletes one.
package releasetest

import (
	"flag"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
)

const list = "testdata/released.txt"

var record = flag.Bool("record", false, "add the current names to "+list) //nolint:gochecknoglobals // go test parses flags before any test

// Check fails the test for each released name that is not among the current ones.
func Check(tb testing.TB, current []string) {
	tb.Helper()
	text, err := os.ReadFile(list)
	if err != nil {
		tb.Fatal(err)
	}
	released := strings.FieldsFunc(string(text), func(r rune) bool { return r == '\n' })
	for _, name := range released {
		if !slices.Contains(current, name) {
			tb.Errorf("%q was released and no longer exists", name)
		}
	}
	if *record {
		all := slices.Concat(released, current)
		slices.Sort(all)
		if err := os.WriteFile(list, []byte(strings.Join(slices.Compact(all), "\n")+"\n"), 0o600); err != nil {
			tb.Fatal(err)
		}
	}
}

// JSONFields returns "field PACKAGE.OWNER NAME" for each json tag in the Go source below dir. OWNER is the enclosing type or function.
func JSONFields(tb testing.TB, dir string) (names []string) {
	tb.Helper()
	err := filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		if err != nil || filepath.Ext(path) != ".go" || strings.HasSuffix(path, "_test.go") {
			return err
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
		if err == nil {
			names = append(names, fieldsOf(file)...)
		}
		return err
	})
	if err != nil {
		tb.Fatal(err)
	}
	return names
}

func fieldsOf(file *ast.File) (names []string) {
	var owner string
	for node := range ast.Preorder(file) {
		switch n := node.(type) {
		case *ast.FuncDecl:
			owner = n.Name.Name
		case *ast.TypeSpec:
			owner = n.Name.Name
		case *ast.Field:
			if n.Tag == nil {
				continue
			}
			if name, _, _ := strings.Cut(reflect.StructTag(strings.Trim(n.Tag.Value, "`")).Get("json"), ","); name != "" && name != "-" {
				names = append(names, "field "+file.Name.Name+"."+owner+" "+name)
			}
		}
	}
	return names
}
