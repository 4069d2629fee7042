//go:build unix

package tartree

import (
	"io/fs"
	"syscall"
)

// inodeOf returns the identity of a file, and whether it has several names.
func inodeOf(info fs.FileInfo) (inode, bool) {
	st, _ := info.Sys().(*syscall.Stat_t)
	return inode{uint64(st.Dev), st.Ino}, st.Nlink > 1 //nolint:unconvert // Its type differs between systems.
}
