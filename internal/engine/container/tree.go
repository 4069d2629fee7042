package container

import (
	"errors"
	"fmt"
	"os"
	"path"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/engine"
)

// maxLookups limits the retries of a lookup that raced with a rename or a mount.
const maxLookups = 64

// tree is a guest's files. The guest controls their links, so no path is resolved outside of root.
type tree struct {
	root *os.File
	ids  idRange
}

// inTree calls fn on a thread in the mount namespace of a running guest.
func (g *guest) inTree(fn func(tree) error) error {
	return onThread(func() error {
		if err := unix.Unshare(unix.CLONE_FS); err != nil {
			return err
		}
		err := g.proc.Control(func(fd int) error { return unix.Setns(fd, unix.CLONE_NEWNS) })
		if errors.Is(err, unix.ESRCH) || errors.Is(err, os.ErrClosed) {
			return engine.NotRunning(g.id)
		}
		if err != nil {
			return fmt.Errorf("enter the mount namespace: %w", err)
		}
		unix.Umask(0o022)
		root, err := os.Open("/")
		if err != nil {
			return err
		}
		defer func() { _ = root.Close() }() // read-only
		return fn(tree{root, g.rec.IDs})
	})
}

func (t tree) open(name string, flags uint64) (*os.File, error) {
	how := &unix.OpenHow{Flags: flags | unix.O_CLOEXEC, Resolve: unix.RESOLVE_IN_ROOT | unix.RESOLVE_NO_MAGICLINKS}
	for try := 1; ; try++ {
		fd, err := unix.Openat2(int(t.root.Fd()), name, how)
		if err == nil {
			return os.NewFile(uintptr(fd), name), nil
		}
		if !errors.Is(err, unix.EAGAIN) && !errors.Is(err, unix.EINTR) || try == maxLookups {
			return nil, &os.PathError{Op: "open", Path: name, Err: err}
		}
	}
}

func (t tree) openDir(name string) (*os.File, error) {
	return t.open(name, unix.O_PATH|unix.O_DIRECTORY)
}

// mkdirAll opens a directory, and creates what is missing of it for the guest's root user.
func (t tree) mkdirAll(name string) (*os.File, error) {
	dir, err := t.openDir(name)
	if !errors.Is(err, unix.ENOENT) || name == "/" {
		return dir, err
	}
	parent, err := t.mkdirAll(path.Dir(name))
	if err != nil {
		return nil, err
	}
	defer func() { _ = parent.Close() }() // read-only
	err = unix.Mkdirat(int(parent.Fd()), path.Base(name), publicMode)
	if err == nil {
		err = unix.Fchownat(int(parent.Fd()), path.Base(name), t.ids.base(), t.ids.base(), unix.AT_SYMLINK_NOFOLLOW)
	}
	if err != nil && !errors.Is(err, unix.EEXIST) {
		return nil, &os.PathError{Op: "create", Path: name, Err: err}
	}
	return t.openDir(name)
}

// ownedBy reports whether a directory belongs to a user of the guest.
func (t tree) ownedBy(name string, uid uint32) bool {
	dir, err := t.openDir(name)
	if err != nil {
		return false
	}
	defer func() { _ = dir.Close() }() // read-only
	var st unix.Stat_t
	return unix.Fstat(int(dir.Fd()), &st) == nil && int(st.Uid) == t.ids.base()+int(uid)
}

// chown gives a directory to a user of the guest. It changes none that the host owns, such as those of /proc.
func (t tree) chown(name string, to engine.Owner) error {
	if to.UID >= rangeSize || to.GID >= rangeSize {
		return fmt.Errorf("chown %s to %d:%d: a container has the IDs up to %d", name, to.UID, to.GID, rangeSize-1)
	}
	dir, err := t.openDir(name)
	if err != nil {
		return err
	}
	defer func() { _ = dir.Close() }() // read-only
	var st unix.Stat_t
	if err = unix.Fstat(int(dir.Fd()), &st); err == nil && (int(st.Uid)-firstID)/rangeSize != int(t.ids) {
		err = unix.EPERM
	}
	if err == nil {
		err = unix.Fchownat(int(dir.Fd()), "", t.ids.base()+int(to.UID), t.ids.base()+int(to.GID), unix.AT_EMPTY_PATH)
	}
	if err != nil {
		return &os.PathError{Op: "chown", Path: name, Err: err}
	}
	return nil
}
