package vminit

import (
	"errors"
	"fmt"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"
)

// resizeFS is EXT4_IOC_RESIZE_FS, which x/sys lacks. Its argument points to the new number of blocks.
const resizeFS = 0x40086610

// growDisk grows the disk's file system to a size in bytes, which its device must have.
func growDisk(bytes int64) error {
	f, err := os.Open(disk)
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
	if errno == unix.ENOSPC {
		return errors.New("the disk's journal is too small to grow it, as in sandboxes from before version 0.4: copy the files to a new sandbox")
	}
	if errno != 0 {
		return fmt.Errorf("grow the file system to %d bytes: %w", bytes, errno)
	}
	return nil
}
