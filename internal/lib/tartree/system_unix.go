//go:build unix

package tartree

import (
	"io/fs"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// inodeOf returns the identity of a file, and whether it has several names.
func inodeOf(info fs.FileInfo) (inode, bool) {
	st, _ := info.Sys().(*syscall.Stat_t)
	return inode{uint64(st.Dev), st.Ino}, st.Nlink > 1 //nolint:unconvert // Its type differs between systems.
}

// SetLinkTime sets the modification time of a symbolic link itself, if the system can.
func SetLinkTime(path string, modified time.Time) {
	at := unix.NsecToTimespec(modified.UnixNano())
	_ = unix.UtimesNanoAt(unix.AT_FDCWD, path, []unix.Timespec{at, at}, unix.AT_SYMLINK_NOFOLLOW) // some file systems cannot
}
