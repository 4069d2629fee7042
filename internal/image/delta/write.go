package delta

import (
	"archive/tar"
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/image/tree"
)

const bufferSize = 256 << 10

// change is one entry of a layer. node is nil for a whiteout or an opaque marker.
type change struct {
	name string
	node *inode
}

// differ finds the changes from one archive to the next.
type differ struct {
	// forced are hard-linked files with a changed name. All their names must be written.
	forced  map[*inode]bool
	changes []change
}

// changes returns the differences between before and after, in the order in which they are written.
func changes(before, after *Archive) []change {
	d := differ{forced: map[*inode]bool{}}
	d.dir("", before.root, after.root, false)
	for found := 0; found != len(d.forced); {
		found, d.changes = len(d.forced), d.changes[:0]
		d.dir("", before.root, after.root, false)
	}
	slices.SortFunc(d.changes, func(a, b change) int { return slices.Compare(a.parts(), b.parts()) })
	return d.changes
}

// dir compares two directories. before is the previous inode at that name, of any type, or nil. covered means that an opaque directory
// already hides the lower layers.
func (d *differ) dir(name string, before, after *inode, covered bool) {
	if after.opaque && !covered && (!before.isDir() || !before.opaque) {
		d.changes = append(d.changes, change{name: name + "/" + opaque})
		before, covered = nil, true
	}
	old := map[string]*inode{}
	if before.isDir() {
		old = before.children
	}
	for base, was := range old {
		if after.children[base] == nil && was.kind != typeWhiteout {
			d.remove(name, base)
		}
	}
	for base, n := range after.children {
		if n.kind == typeWhiteout {
			if was := old[base]; !covered && (was == nil || was.kind != typeWhiteout) {
				d.remove(name, base)
			}
			continue
		}
		d.kid(name+"/"+base, old[base], n, covered)
	}
	if headerChanged(name, before, after) {
		d.changes = append(d.changes, change{name: name, node: after})
	}
}

func (d *differ) remove(dir, base string) {
	if !managedByNode(dir + "/" + base) {
		d.changes = append(d.changes, change{name: dir + "/" + whiteout + base})
	}
}

// kid compares one directory entry.
func (d *differ) kid(name string, was, n *inode, covered bool) {
	switch {
	case managedByNode(name):
	case n.isDir():
		d.dir(name, was, n, covered)
	case d.forced[n] || !same(was, n):
		if len(n.names) > 1 {
			d.forced[n] = true
		}
		d.changes = append(d.changes, change{name: name, node: n})
	}
}

// same reports whether an entry is unchanged.
func same(was, n *inode) bool {
	return was != nil && was.header == n.header && was.sum == n.sum && slices.Equal(was.names, n.names)
}

// headerChanged reports whether a directory's own entry must be written.
func headerChanged(name string, before, after *inode) bool {
	fresh := before == nil || !before.isDir()
	was := header{kind: tar.TypeDir, mode: 0o755, sec: after.sec, nsec: after.nsec}
	switch {
	case after.kind == typeImplied:
		return before != nil && !before.isDir() && before.kind != typeWhiteout
	case !fresh && before.kind == tar.TypeDir:
		was = before.header
	case !touched(name) || after.opaque:
		return true
	}
	if touched(name) {
		was.sec, was.nsec = after.sec, after.nsec
	}
	return was != after.header
}

// parts returns the components of a change's name. Sorting by them puts a directory before its entries.
func (c change) parts() []string { return strings.Split(c.name, "/") }

// Write writes the difference between before and a to w as a layer, and returns the number of entries. keep returns the Content for a range
// of the output, which later archives use to share data. After an error, a must not be used.
func (a *Archive) Write(ctx context.Context, w io.Writer, before *Archive, keep func(off, size int64) tree.Content) (int, error) {
	all := changes(before, a)
	out := &layerWriter{
		w: bufio.NewWriterSize(w, bufferSize), keep: keep, first: map[*inode]string{}, buf: make([]byte, bufferSize),
	}
	out.tar = tar.NewWriter(out)
	for _, c := range all {
		if ctx.Err() != nil {
			return 0, context.Cause(ctx)
		}
		if err := out.add(c); err != nil {
			return 0, fmt.Errorf("write %.256q to the layer: %w", c.name, err)
		}
	}
	if err := errors.Join(out.tar.Close(), out.w.Flush()); err != nil {
		return 0, fmt.Errorf("write the layer: %w", err)
	}
	a.dropSpooled()
	return len(all), nil
}

// dropSpooled releases all references to the spool.
func (a *Archive) dropSpooled() {
	var visit func(*inode)
	visit = func(n *inode) {
		n.content = nil
		for _, kid := range n.children {
			visit(kid)
		}
	}
	visit(a.root)
}

// layerWriter writes the entries of a layer and tracks the offset.
type layerWriter struct {
	tar   *tar.Writer
	w     *bufio.Writer
	at    int64
	keep  func(off, size int64) tree.Content
	first map[*inode]string
	buf   []byte
}

// Write receives the tar writer's output.
func (l *layerWriter) Write(p []byte) (int, error) {
	n, err := l.w.Write(p)
	l.at += int64(n)
	return n, err
}

func (l *layerWriter) add(c change) error {
	name := strings.TrimPrefix(c.name, "/")
	n := c.node
	if n == nil {
		return l.tar.WriteHeader(&tar.Header{Format: tar.FormatPAX, Typeflag: tar.TypeReg, Name: name})
	}
	hdr := &tar.Header{
		Format: tar.FormatPAX, Typeflag: n.kind, Name: name, Mode: n.mode, Uid: n.uid, Gid: n.gid,
		ModTime: time.Unix(n.sec, int64(n.nsec)), Size: n.size, Linkname: n.target, Devmajor: n.major, Devminor: n.minor,
		PAXRecords: n.records,
	}
	if first, ok := l.first[n]; ok {
		hdr.Typeflag, hdr.Linkname, hdr.Size = tar.TypeLink, first, 0
		return l.tar.WriteHeader(hdr)
	}
	l.first[n] = name
	switch n.kind {
	case typeImplied:
		hdr.Typeflag, hdr.Name, hdr.Mode = tar.TypeDir, name+"/", 0o755
	case tar.TypeDir:
		hdr.Name = name + "/"
		if name == "" {
			hdr.Name = "./"
		}
	}
	if err := l.tar.WriteHeader(hdr); err != nil {
		return err
	}
	return l.contents(n)
}

func (l *layerWriter) contents(n *inode) error {
	if n.size == 0 {
		return nil
	}
	from := n.content
	if from == nil {
		from = n.stored
	}
	if from == nil {
		return fmt.Errorf("%d bytes of content are missing", n.size)
	}
	r, err := from.Open()
	if err != nil {
		return err
	}
	off := l.at
	_, err = io.CopyBuffer(struct{ io.Writer }{l.tar}, r, l.buf)
	n.stored = l.keep(off, n.size)
	return errors.Join(err, r.Close())
}
