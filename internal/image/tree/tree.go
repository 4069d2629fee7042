// Package tree implements an in-memory Unix file tree. Nodes store names and attributes, and refer to file contents.
//
// Layers, archives and directories are applied to a Tree. Paths resolve within it as in a chroot, so an image can never reach the host's
// files. The package implements the rules of tar layers (whiteouts, opaque directories, hard links) and the size limits of an image. A Tree
// is not safe for concurrent use.
package tree

import (
	"io"
	"math"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

const (
	maxName   = 255
	maxPath   = 4096
	maxTarget = 4095
	maxLinks  = 40
	maxDepth  = 1024
)

// Limits restrict the size of a tree.
type Limits struct {
	// Entries is the maximum number of names added, including those that are later replaced.
	Entries int
	// Bytes is the maximum total size of the files added, including those that are later replaced.
	Bytes int64
}

// DefaultLimits returns limits that fit real images and protect the host from malicious ones.
func DefaultLimits() Limits { return Limits{Entries: 1_000_000, Bytes: 64 << 30} }

// Content is the bytes of a regular file, read when they are needed.
type Content interface {
	Size() int64
	Open() (io.ReadCloser, error)
}

// Node is one inode. It may have several names.
type Node struct {
	// Mode has the type and permission bits, as in stat(2).
	Mode     uint32
	UID, GID uint32
	// Rdev is the device number in the encoding of Device.
	Rdev uint32
	// Sec and Nsec are the time of the last modification.
	Sec  int64
	Nsec uint32
	// Target is the target of a symbolic link.
	Target string
	// Content is the data of a regular file; nil means empty.
	Content Content
	// Xattrs are the extended attributes. Nodes may share the map, so only SetXattrs changes it.
	Xattrs map[string]string

	children map[string]entry
}

// entry is a directory entry and the layer that added it.
type entry struct {
	node  *Node
	layer int
}

// Type returns the type bits, such as unix.S_IFDIR.
func (n *Node) Type() uint32 { return n.Mode & unix.S_IFMT }

// IsDir reports whether n is a directory.
func (n *Node) IsDir() bool { return n.Type() == unix.S_IFDIR }

// Size returns the size of a regular file or symbolic link, in bytes.
func (n *Node) Size() int64 {
	switch {
	case n.Type() == unix.S_IFLNK:
		return int64(len(n.Target))
	case n.Content == nil:
		return 0
	default:
		return n.Content.Size()
	}
}

// Names returns the names in a directory in byte order.
func (n *Node) Names() []string {
	names := make([]string, 0, len(n.children))
	for name := range n.children {
		names = append(names, name)
	}
	slices.Sort(names)
	return names
}

// Child returns the entry of directory n with the given name, or nil.
func (n *Node) Child(name string) *Node { return n.children[name].node }

// Device encodes a device number as Linux stores it on disk: 12 bits of major, 20 of minor.
func Device(major, minor uint32) uint32 { return minor&0xff | major<<8 | (minor&^0xff)<<12 }

// Tree is a file tree under construction.
type Tree struct {
	Root *Node

	limits  Limits
	entries int
	bytes   int64
	layer   int
	// dropped counts the extended attributes that were discarded.
	dropped    int
	xattrBytes int
}

// New returns a tree that has only its root directory.
func New(limits Limits) *Tree {
	return &Tree{Root: &Node{Mode: unix.S_IFDIR | 0o755, children: map[string]entry{}}, limits: limits}
}

// DroppedXattrs returns the number of extended attributes in the sources that an image cannot store.
func (t *Tree) DroppedXattrs() int { return t.dropped }

// location is a resolved path: its parent directory, its name, and its node if it exists. The root has no parent or name.
type location struct {
	dir  *Node
	name string
	node *Node
}

// walker resolves one path.
type walker struct {
	tree   *Tree
	stack  []*Node
	todo   []string
	links  int
	follow bool // also follow a final symbolic link
	create bool // create missing parent directories
	path   string
}

func (t *Tree) locate(path string, follow, create bool) (location, error) {
	if len(path) > maxPath || strings.IndexByte(path, 0) >= 0 {
		return location{}, errdefs.Invalidf("path %.64q... has %d bytes or a zero byte; at most %d bytes are allowed",
			path, len(path), maxPath)
	}
	w := walker{tree: t, stack: []*Node{t.Root}, todo: split(path), follow: follow, create: create, path: path}
	for len(w.todo) > 0 {
		at, done, err := w.step()
		if err != nil || done {
			return at, err
		}
	}
	return location{node: w.top()}, nil
}

func (w *walker) top() *Node { return w.stack[len(w.stack)-1] }

// step resolves one component. done means that it was the last one and at is the result.
func (w *walker) step() (at location, done bool, err error) {
	name := w.todo[0]
	w.todo = w.todo[1:]
	if name == ".." {
		w.stack = w.stack[:max(1, len(w.stack)-1)]
		return location{}, false, nil
	}
	if len(name) > maxName {
		return location{}, false, errdefs.Invalidf("name %.32q... has %d bytes; at most %d are allowed", name, len(name), maxName)
	}
	if len(w.stack) > maxDepth {
		return location{}, false, errdefs.Invalidf("path %.64q... is more than %d directories deep", w.path, maxDepth)
	}
	dir, last := w.top(), len(w.todo) == 0
	if !dir.IsDir() {
		return location{}, false, errdefs.Invalidf("path %q goes through something that is not a directory", w.path)
	}
	child := dir.Child(name)
	switch {
	case child == nil && last:
		return location{dir: dir, name: name}, true, nil
	case child == nil && !w.create:
		return location{}, false, errdefs.NotFoundf("path %q does not exist", w.path)
	case child == nil && strings.HasPrefix(name, whiteout):
		return location{}, false, errdefs.Invalidf("path %.256q needs a directory named like a whiteout, %.256q", w.path, name)
	case child == nil:
		child = &Node{Mode: unix.S_IFDIR | 0o755}
		if err := w.tree.set(dir, name, child); err != nil {
			return location{}, false, err
		}
	case child.Type() == unix.S_IFLNK && (!last || w.follow):
		return location{}, false, w.enterLink(child.Target)
	case last:
		return location{dir: dir, name: name, node: child}, true, nil
	}
	w.stack = append(w.stack, child)
	return location{}, false, nil
}

func (w *walker) enterLink(target string) error {
	if w.links++; w.links > maxLinks {
		return errdefs.Invalidf("path %q goes through more than %d symbolic links", w.path, maxLinks)
	}
	if strings.HasPrefix(target, "/") {
		w.stack = w.stack[:1]
	}
	w.todo = append(split(target), w.todo...)
	return nil
}

// split returns the components of a path, without empty ones and ".".
func split(path string) []string {
	return slices.DeleteFunc(strings.Split(path, "/"), func(s string) bool { return s == "" || s == "." })
}

// set adds or replaces the entry name in dir.
func (t *Tree) set(dir *Node, name string, n *Node) error {
	if t.entries++; t.entries > t.limits.Entries {
		return errdefs.Invalidf("the image has more than %d entries", t.limits.Entries)
	}
	if dir.children == nil {
		dir.children = map[string]entry{}
	}
	dir.children[name] = entry{node: n, layer: t.layer}
	return nil
}

// charge counts the bytes of a file that is about to be added.
func (t *Tree) charge(size int64) error {
	if size < 0 || size > math.MaxInt64-t.bytes || t.bytes+size > t.limits.Bytes {
		return errdefs.Invalidf("the image's files have more than %s in total", types.FormatBytes(t.limits.Bytes))
	}
	t.bytes += size
	return nil
}
