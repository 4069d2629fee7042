// Package ext4 grows a mounted ext4 file system. The kernel does the work, so no tool has to parse a tenant's disk as root.
package ext4

import (
	"fmt"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"
)

// resizeFS is EXT4_IOC_RESIZE_FS, which x/sys lacks. Its argument points to the new number of blocks.
const resizeFS = 0x40086610

// Grow grows the file system that is mounted at dir to a size in bytes, which its device must have. It needs CAP_SYS_RESOURCE.
// ENOSPC means that the journal is too small.
func Grow(dir string, bytes int64) error {
	f, err := os.Open(dir) //nolint:gosec // a mount point
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // read-only
	var st unix.Statfs_t
	if err := unix.Fstatfs(int(f.Fd()), &st); err != nil {
		return fmt.Errorf("read the block size: %w", err)
	}
	blocks := bytes / st.Bsize
	_, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), resizeFS, uintptr(unsafe.Pointer(&blocks))) //nolint:gosec // x/sys has no ioctl for a 64-bit pointer
	if errno != 0 {
		return fmt.Errorf("grow the file system to %d bytes: %w", bytes, errno)
	}
	return nil
}
