package mounts

import (
	"errors"
	"fmt"
	"time"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/sentry/vfs"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
	"github.com/cloister-dev/cloister/internal/lib/origin"
)

// gVisor reopens a restored guest's files by name. If another sandbox has replaced one meanwhile, the guest would write into
// the new file at its old offset. A checkpoint therefore records which files were open, and the restore compares them.

// OpenFile identifies a regular file in a shared directory that a guest has open, mapped or running.
type OpenFile struct {
	// Mount is the directory's path in the guest, and Name is relative to it.
	Mount string `json:"mount"`
	Name  string `json:"name"`
	Inode uint64 `json:"inode"`
	// Born is the birth time in Unix nanoseconds, which tells a reused inode number apart. It is 0 if the file system has none.
	Born int64 `json:"born,omitempty"`
}

// OpenFiles lists them, after the same preparation as Unlinked.
func (g *Guest) OpenFiles(_ *struct{}, out *[]OpenFile) error {
	return g.eachMount(func(t *tree, fs *vfs.Filesystem) {
		if !isShared(fs) {
			return
		}
		t.markUnlinked(fs)
		rootOf(fs).walk("", func(name string, d dentry) {
			if d.isRegular() {
				*out = append(*out, OpenFile{
					Mount: mountedAt(fs), Name: name, Inode: *private.GoferHostIno.Of(d.inode()), Born: private.GoferBirth.Of(d.inode()).Load(),
				})
			}
		})
	})
}

// OpenDirs lists the directories in use in shared mounts, without their identities.
func (g *Guest) OpenDirs(_ *struct{}, out *[]OpenFile) error {
	return g.eachMount(func(_ *tree, fs *vfs.Filesystem) {
		rootOf(fs).walk("", func(name string, d dentry) {
			if name != "" && isShared(fs) && private.GoferMode.Of(d.inode()).Load()&unix.S_IFMT == unix.S_IFDIR {
				*out = append(*out, OpenFile{Mount: mountedAt(fs), Name: name})
			}
		})
	})
}

// Replaced reports whether another file has the name now in dir, the mount's directory on the host. A missing file is not
// replaced: gVisor's restore reports that.
func (f OpenFile) Replaced(dir string) (bool, error) {
	root, err := unix.Open(dir, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return false, fmt.Errorf("open %s: %w", dir, err)
	}
	defer func() { _ = unix.Close(root) }() // only a path
	fd, err := unix.Openat2(root, f.Name, &unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC, Resolve: unix.RESOLVE_BENEATH | unix.RESOLVE_NO_SYMLINKS})
	if err != nil {
		return errors.Is(err, unix.ELOOP), nil
	}
	defer func() { _ = unix.Close(fd) }() // only a path
	var st unix.Statx_t
	if err := unix.Statx(fd, "", unix.AT_EMPTY_PATH, unix.STATX_INO|unix.STATX_BTIME, &st); err != nil {
		return false, fmt.Errorf("stat %q in %s: %w", f.Name, dir, err)
	}
	reborn := f.Born != 0 && st.Mask&unix.STATX_BTIME != 0 && time.Unix(st.Btime.Sec, int64(st.Btime.Nsec)).UnixNano() != f.Born
	return (st.Ino != f.Inode || reborn) && !origin.Was(fd, f.Inode, f.Born), nil
}
