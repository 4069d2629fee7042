// Package beneath opens directories by paths that an untrusted party can change concurrently. It has no state.
package beneath

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// Open opens the directory sub below the trusted directory top, with O_PATH. sub may be empty; otherwise Open needs Linux 5.6.
// Errors: ELOOP if any part of sub is a symbolic link, EXDEV if it leaves top.
func Open(top, sub string) (*os.File, error) {
	const flags = unix.O_PATH | unix.O_DIRECTORY | unix.O_CLOEXEC
	parent, err := os.OpenFile(top, flags, 0) //nolint:gosec // trusted
	if err != nil || sub == "" {
		return parent, err
	}
	defer func() { _ = parent.Close() }() // only a path
	name := filepath.Join(top, sub)
	for {
		fd, err := unix.Openat2(int(parent.Fd()), sub, &unix.OpenHow{Flags: flags, Resolve: unix.RESOLVE_BENEATH | unix.RESOLVE_NO_SYMLINKS})
		if err == nil {
			return os.NewFile(uintptr(fd), name), nil
		}
		if err != unix.EINTR {
			return nil, &fs.PathError{Op: "open", Path: name, Err: err}
		}
	}
}

// Path returns a path that leads this process to dir for as long as dir is open, whatever is renamed.
func Path(dir *os.File) string { return fmt.Sprintf("/proc/self/fd/%d", dir.Fd()) }

// Clone is Open, but returns a detached bind mount of the directory, without the mounts below it.
func Clone(top, sub string) (*os.File, error) {
	dir, err := Open(top, sub)
	if err != nil {
		return nil, err
	}
	defer func() { _ = dir.Close() }() // only a path
	fd, err := unix.OpenTree(int(dir.Fd()), "", unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_EMPTY_PATH)
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), dir.Name()), nil
}
