package tree

import (
	"archive/tar"
	"context"
	"io"
	"path"
	"strings"
)

// maxGlobNames limits the names that one pattern is compared with. Symbolic links can multiply them with each component.
const maxGlobNames = 1 << 17

// Glob returns the absolute paths that match a pattern in the form of path.Match. It returns nil if there are too many candidates.
func (t *Tree) Glob(pattern string) []string {
	found, budget := []string{"/"}, maxGlobNames
	for part := range strings.FieldsFuncSeq(path.Clean("/"+pattern), func(r rune) bool { return r == '/' }) {
		var below []string
		for _, dir := range found {
			n := t.Lookup(dir)
			if n == nil {
				continue
			}
			if budget -= len(n.children); budget < 0 {
				return nil
			}
			below = append(below, n.matches(dir, part)...)
		}
		found = below
	}
	return found
}

func (n *Node) matches(dir, pattern string) (paths []string) {
	for _, name := range n.Names() {
		if ok, _ := path.Match(pattern, name); ok || name == pattern {
			paths = append(paths, path.Join(dir, name))
		}
	}
	return paths
}

// WriteSelection writes paths as a tar stream, as COPY places them in dir: a file under its base name, and a directory's contents.
func (t *Tree) WriteSelection(ctx context.Context, w io.Writer, dir string, paths []string) error {
	e := exporter{out: tar.NewWriter(w), first: map[*Node]string{}, buf: make([]byte, copyBuffer)}
	for _, p := range paths {
		n, name := t.Lookup(p), dir
		if n == nil {
			n = t.LookupLink(p)
		}
		if n.IsDir() {
			clear(e.first) // two paths can lead to one directory
		} else {
			name = path.Join(dir, path.Base(p))
		}
		if err := e.add(ctx, name, n); err != nil {
			return err
		}
	}
	return e.out.Close()
}
