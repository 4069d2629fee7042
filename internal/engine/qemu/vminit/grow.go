package vminit

import (
	"errors"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/lib/ext4"
)

// growDisk grows the disk's file system to a size in bytes, which its device must have.
func growDisk(bytes int64) error {
	err := ext4.Grow(disk, bytes)
	if errors.Is(err, unix.ENOSPC) {
		return errors.New("the disk's journal is too small to grow it, as in sandboxes from before version 0.4: copy the files to a new sandbox")
	}
	return err
}
