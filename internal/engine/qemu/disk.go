package qemu

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/guestdisk"
)

// makeDisk creates the unnamed file for a guest's writes. It is a copy of the file from, or an empty file system if from is "".
func (e *Engine) makeDisk(ctx context.Context, scratch, from string, bytes int64) (*os.File, error) {
	if from == "" {
		var err error
		// With a resize inode, growing the disk needs a larger transaction than this journal allows.
		if from, err = e.blanks.Path(ctx, bytes, "-J", "size=4", "-O", "^resize_inode"); err != nil {
			return nil, err
		}
	}
	fd, err := unix.Open(scratch, unix.O_TMPFILE|unix.O_RDWR|unix.O_CLOEXEC, fileMode)
	if err != nil {
		return nil, fmt.Errorf("create disk in %s: %w", scratch, err)
	}
	disk := os.NewFile(uintptr(fd), filepath.Join(scratch, "disk"))
	if err := guestdisk.Fill(disk, from); err != nil {
		_ = disk.Close() // closing deletes it
		return nil, err
	}
	return disk, nil
}

// openDisk opens the unnamed disk file of a running guest through /proc.
func (g *guest) openDisk() (*os.File, error) {
	dir := filepath.Join("/proc", strconv.Itoa(g.rec.PID), "fd")
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, engine.NotRunning(g.id)
	}
	for _, entry := range entries {
		path := filepath.Join(dir, entry.Name())
		var st unix.Stat_t
		if unix.Stat(path, &st) == nil && st.Dev == g.rec.Device && st.Ino == g.rec.Inode {
			return os.Open(path) //nolint:gosec // the guest's disk
		}
	}
	return nil, engine.NotRunning(g.id)
}
