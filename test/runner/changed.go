package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"
)

// goPackage is the part of `go list -json` that the runner uses.
type goPackage struct {
	ImportPath                         string
	Imports, TestImports, XTestImports []string
}

// printChanged prints the packages of the unit suite that `make check` tests, one per line.
func printChanged(ctx context.Context, out io.Writer, args []string) error {
	rev := ""
	if len(args) > 0 {
		rev = args[0]
	}
	dirs, err := changedPackages(ctx, ".", rev)
	if err != nil {
		return err
	}
	for _, dir := range dirs {
		if !slices.ContainsFunc(unitParts(), func(p part) bool { return p.match(testFunc{pkg: dir}) > 0 }) {
			continue
		}
		if _, err := fmt.Fprintln(out, "./"+dir); err != nil {
			return err
		}
	}
	return nil
}

// changedPackages returns the directories of the packages that differ from rev, and of their importers.
// The default for rev is the commit at which the branch left its upstream, or HEAD without an upstream.
func changedPackages(ctx context.Context, root, rev string) ([]string, error) {
	if rev == "" {
		rev = "HEAD"
		if base, err := output(ctx, root, "git", "merge-base", "HEAD", "@{upstream}"); err == nil {
			rev = strings.TrimSpace(base)
		}
	}
	modified, err := gitPaths(ctx, root, "diff", "-z", "--name-only", "--no-renames", "--end-of-options", rev, "--")
	if err != nil {
		return nil, err
	}
	added, err := gitPaths(ctx, root, "ls-files", "-z", "--others", "--exclude-standard")
	if err != nil {
		return nil, err
	}
	list, err := output(ctx, root, "go", "list", "-e", "-json=ImportPath,Imports,TestImports,XTestImports", "./...")
	if err != nil {
		return nil, err
	}
	var packages []goPackage
	for dec := json.NewDecoder(strings.NewReader(list)); ; {
		var p goPackage
		if err := dec.Decode(&p); errors.Is(err, io.EOF) {
			return affected(packages, slices.Concat(modified, added)), nil
		} else if err != nil {
			return nil, fmt.Errorf("parse the output of go list: %w", err)
		}
		packages = append(packages, p)
	}
}

// affected returns the directories of the packages whose build or tests depend on the files, sorted.
func affected(packages []goPackage, files []string) []string {
	known := map[string]bool{}
	for _, p := range packages {
		known[p.ImportPath] = true
	}
	rebuilt, retested := map[string]bool{}, map[string]bool{}
	for _, file := range files {
		if file == "go.mod" || file == "go.sum" {
			retested = known
			break
		}
		owner := ownerOf(known, file)
		retested[owner] = true
		if !strings.HasSuffix(file, "_test.go") && !strings.Contains(file, "/testdata/") {
			rebuilt[owner] = true
		}
	}
	imports := func(lists ...[]string) bool {
		return slices.ContainsFunc(slices.Concat(lists...), func(name string) bool { return rebuilt[name] })
	}
	for grown := true; grown; {
		grown = false
		for _, p := range packages {
			if !rebuilt[p.ImportPath] && imports(p.Imports) {
				rebuilt[p.ImportPath], grown = true, true
			}
		}
	}
	var dirs []string
	for _, p := range packages {
		if retested[p.ImportPath] || imports(p.Imports, p.TestImports, p.XTestImports) {
			dirs = append(dirs, strings.TrimPrefix(p.ImportPath, module))
		}
	}
	slices.Sort(dirs)
	return dirs
}

// ownerOf returns the import path of the package that a file belongs to. A file other than Go source belongs to the nearest
// package above it, which may embed it. The package of a Go file may have been deleted; its importers still name it.
func ownerOf(known map[string]bool, file string) string {
	dir := path.Dir(file)
	if strings.HasSuffix(file, ".go") && !strings.Contains(file, "/testdata/") {
		return module + dir
	}
	for dir != "." && !known[module+dir] {
		dir = path.Dir(dir)
	}
	return module + dir
}
