package qemu

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/lib/durable"
	"github.com/cloister-dev/cloister/internal/lib/sparse"
)

const (
	// The offset of an EROFS superblock, and its little-endian magic number.
	erofsSuperOffset = 1024
	erofsMagic       = 0xE0F5E1E2

	blockSize = 512 // the unit of st_blocks
	sector    = 512
)

// openImage opens a root file system and checks its magic number.
func openImage(path string) (*os.File, error) {
	f, err := os.Open(path) //nolint:gosec // the node chose the path
	switch {
	case errors.Is(err, os.ErrNotExist):
		return nil, errdefs.Invalidf("root file system %s does not exist", path)
	case err != nil:
		return nil, fmt.Errorf("open root file system: %w", err)
	}
	var magic [4]byte
	if _, err := f.ReadAt(magic[:], erofsSuperOffset); err != nil || binary.LittleEndian.Uint32(magic[:]) != erofsMagic {
		_ = f.Close() // read-only
		return nil, errdefs.Invalidf("root file system %s is not an EROFS image", path)
	}
	return f, nil
}

// makeDisk creates the unnamed file for a guest's writes. It is a copy of the file from, or an empty file system if from is "".
func (e *Engine) makeDisk(ctx context.Context, scratch, from string, bytes int64) (*os.File, error) {
	if from == "" {
		var err error
		if from, err = e.blank(ctx, bytes); err != nil {
			return nil, err
		}
	}
	source, err := os.Open(from) //nolint:gosec // from a checkpoint or from blank
	if err != nil {
		return nil, fmt.Errorf("open disk: %w", err)
	}
	defer func() { _ = source.Close() }() // read-only
	fd, err := unix.Open(scratch, unix.O_TMPFILE|unix.O_RDWR|unix.O_CLOEXEC, fileMode)
	if err != nil {
		return nil, fmt.Errorf("create disk in %s: %w", scratch, err)
	}
	disk := os.NewFile(uintptr(fd), filepath.Join(scratch, "disk"))
	if _, err := sparse.Clone(disk, source); err != nil {
		_ = disk.Close() // closing deletes it
		return nil, fmt.Errorf("create disk: %w", err)
	}
	return disk, nil
}

// blank returns the path of an empty, sparse ext4 image. Each size is created only once.
func (e *Engine) blank(ctx context.Context, bytes int64) (string, error) {
	path := filepath.Join(e.cfg.Root, blankDir, strconv.FormatInt(bytes, 10))
	e.blanks.Lock()
	defer e.blanks.Unlock()
	if _, err := os.Stat(path); err == nil {
		return path, nil
	}
	tool, err := exec.LookPath("mke2fs")
	if err != nil {
		return "", errdefs.Unsupportedf("mke2fs is required to create VM disks but was not found: install the e2fsprogs package")
	}
	half := path + ".new"
	if err := os.WriteFile(half, nil, fileMode); err != nil {
		return "", fmt.Errorf("create an empty disk: %w", err)
	}
	if err := os.Truncate(half, bytes-bytes%sector); err != nil {
		return "", fmt.Errorf("create an empty disk: %w", err)
	}
	out, err := exec.CommandContext(ctx, tool, "-q", "-F", "-t", "ext4", "-m", "0", "-J", "size=4", //nolint:gosec // our own arguments
		"-E", "lazy_itable_init=1,lazy_journal_init=1,nodiscard,root_owner=0:0", half).CombinedOutput()
	if err != nil {
		if ctx.Err() != nil {
			return "", ctx.Err()
		}
		return "", fmt.Errorf("create an empty disk of %d bytes: %w: %.200s", bytes, err, out)
	}
	return path, durable.Move(half, path)
}

// allocated returns the disk space that a file uses.
func allocated(f *os.File) int64 {
	var st unix.Stat_t
	if unix.Fstat(int(f.Fd()), &st) != nil {
		return 0
	}
	return st.Blocks * blockSize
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
