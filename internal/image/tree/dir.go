package tree

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// inodeKey identifies a file, to detect hard links.
type inodeKey struct{ dev, ino uint64 }

// importer adds a host directory to a tree.
type importer struct {
	tree  *Tree
	root  *os.Root
	dev   uint64
	links map[inodeKey]*Node
	buf   []byte // fits any attribute, and any list of them
	// skipped are directories on other file systems.
	skipped []string
}

// AddDir adds the contents of a directory to the tree. File data is read later through root, which must stay open until then. AddDir does
// not cross mount points: it adds them as empty directories and returns their paths.
func (t *Tree) AddDir(ctx context.Context, root *os.Root) (skipped []string, err error) {
	t.layer++
	info, err := root.Stat(".")
	if err != nil {
		return nil, fmt.Errorf("read directory: %w", err)
	}
	st, err := statOf(info)
	if err != nil {
		return nil, err
	}
	children := t.Root.children
	*t.Root = *statNode(st)
	t.Root.children = children
	im := &importer{tree: t, root: root, dev: st.Dev, links: map[inodeKey]*Node{}, buf: make([]byte, 64<<10)}
	if err = im.xattrs(t.Root, "."); err == nil {
		err = im.dir(ctx, ".", t.Root)
	}
	return im.skipped, err
}

func (im *importer) dir(ctx context.Context, name string, n *Node) error {
	if err := ctx.Err(); err != nil {
		return context.Cause(ctx)
	}
	names, err := im.list(name)
	if err != nil {
		return fmt.Errorf("read directory %s: %w", name, err)
	}
	for _, base := range names {
		if err := im.add(ctx, path.Join(name, base), base, n); err != nil {
			return err
		}
	}
	return nil
}

func (im *importer) list(name string) ([]string, error) {
	f, err := im.root.OpenFile(name, os.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return nil, err
	}
	names, err := f.Readdirnames(-1)
	return names, errors.Join(err, f.Close())
}

func (im *importer) add(ctx context.Context, name, base string, dir *Node) error {
	info, err := im.root.Lstat(name)
	if err != nil {
		return fmt.Errorf("read %s: %w", name, err)
	}
	st, err := statOf(info)
	if err != nil {
		return err
	}
	key := inodeKey{st.Dev, st.Ino}
	if n := im.links[key]; n != nil {
		return im.tree.set(dir, base, n)
	}
	n := statNode(st)
	if err := errors.Join(im.fill(n, name, st), im.xattrs(n, name)); err != nil {
		return err
	}
	if st.Nlink > 1 && !n.IsDir() {
		im.links[key] = n
	}
	if err := im.tree.set(dir, base, n); err != nil {
		return fmt.Errorf("add %s: %w", name, err)
	}
	switch {
	case !n.IsDir():
		return nil
	case st.Dev != im.dev:
		im.skipped = append(im.skipped, name)
		return nil
	}
	return im.dir(ctx, name, n)
}

func (im *importer) fill(n *Node, name string, st *syscall.Stat_t) error {
	switch n.Type() {
	case unix.S_IFREG:
		if st.Size == 0 {
			return nil
		}
		n.Content = &diskFile{root: im.root, name: name, size: st.Size, key: inodeKey{st.Dev, st.Ino}}
		return im.tree.charge(st.Size)
	case unix.S_IFLNK:
		target, err := im.root.Readlink(name)
		if err != nil {
			return fmt.Errorf("read %s: %w", name, err)
		}
		n.Target = target
		return checkTarget(target)
	case unix.S_IFCHR, unix.S_IFBLK:
		n.Rdev = Device(unix.Major(st.Rdev), unix.Minor(st.Rdev))
	}
	return nil
}

// xattrs reads the extended attributes of a file.
func (im *importer) xattrs(n *Node, name string) error {
	file := im.root.Name() + "/" + name
	size, err := unix.Llistxattr(file, im.buf)
	if errors.Is(err, unix.ENOTSUP) || errors.Is(err, unix.ENAMETOOLONG) {
		return nil
	} else if err != nil {
		return fmt.Errorf("list the attributes of %s: %w", name, err)
	}
	attrs := map[string]string{}
	for key := range strings.FieldsFuncSeq(string(im.buf[:size]), func(r rune) bool { return r == 0 }) {
		if size, err = unix.Lgetxattr(file, key, im.buf); err != nil {
			return fmt.Errorf("read the attribute %s of %s: %w", key, name, err)
		}
		attrs[key] = string(im.buf[:size])
	}
	im.tree.SetXattrs(n, attrs)
	return nil
}

func statOf(info fs.FileInfo) (*syscall.Stat_t, error) {
	st, ok := info.Sys().(*syscall.Stat_t)
	if !ok {
		return nil, errdefs.Unsupportedf("cannot determine the owner of %s", info.Name())
	}
	return st, nil
}

func statNode(st *syscall.Stat_t) *Node {
	return &Node{
		Mode: st.Mode, UID: st.Uid, GID: st.Gid,
		Sec: st.Mtim.Sec, Nsec: uint32(st.Mtim.Nsec), //nolint:gosec // below 1e9
	}
}

// diskFile is a Content that is read from its original directory.
type diskFile struct {
	root *os.Root
	name string
	size int64
	key  inodeKey
}

func (d *diskFile) Size() int64 { return d.size }

// Open fails if the file has been replaced or resized since it was added.
func (d *diskFile) Open() (io.ReadCloser, error) {
	f, err := d.root.OpenFile(d.name, os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	info, err := f.Stat()
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	st, err := statOf(info)
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	if (inodeKey{st.Dev, st.Ino}) != d.key || st.Size != d.size {
		changed := errdefs.Conflictf("%s changed while it was read", d.name)
		return nil, errors.Join(changed, f.Close())
	}
	return f, nil
}
