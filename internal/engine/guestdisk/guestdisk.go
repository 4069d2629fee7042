// Package guestdisk provides the files that a Linux kernel mounts as a guest's root: its EROFS image, and an ext4 disk for its writes.
//
// It neither mounts nor attaches them. Everything in it is safe for concurrent use.
package guestdisk

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"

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

	// sector is also the unit of st_blocks.
	sector   = 512
	fileMode = 0o600
)

// OpenImage opens a root file system and checks its magic number. Errors: ErrInvalid.
func OpenImage(path string) (*os.File, error) {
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

// Blanks is a directory of empty, sparse ext4 images. Each size is created only once.
type Blanks struct {
	Dir string

	mu sync.Mutex
}

// Path returns the image of a size. options are for mke2fs.
func (b *Blanks) Path(ctx context.Context, bytes int64, options ...string) (string, error) {
	path := filepath.Join(b.Dir, fmt.Sprintf("%d-%08x", bytes, crc32.ChecksumIEEE(fmt.Append(nil, options))))
	b.mu.Lock()
	defer b.mu.Unlock()
	if _, err := os.Stat(path); err == nil {
		return path, nil
	}
	tool, err := exec.LookPath("mke2fs")
	if err != nil {
		return "", errdefs.Unsupportedf("mke2fs is required to create the disks of sandboxes but was not found: install the e2fsprogs package")
	}
	half := path + ".new"
	if err := os.WriteFile(half, nil, fileMode); err != nil {
		return "", fmt.Errorf("create an empty disk: %w", err)
	}
	if err := os.Truncate(half, bytes-bytes%sector); err != nil {
		return "", fmt.Errorf("create an empty disk: %w", err)
	}
	common := []string{"-q", "-F", "-t", "ext4", "-m", "0", "-E", "lazy_itable_init=1,lazy_journal_init=1,nodiscard,root_owner=0:0"}
	out, err := exec.CommandContext(ctx, tool, slices.Concat(common, options, []string{half})...).CombinedOutput() //nolint:gosec // our own arguments
	if err != nil {
		if ctx.Err() != nil {
			return "", ctx.Err()
		}
		return "", fmt.Errorf("create an empty disk of %d bytes: %w: %.200s", bytes, err, out)
	}
	return path, durable.Move(half, path)
}

// Fill copies the disk at a path into an empty file.
func Fill(disk *os.File, from string) error {
	source, err := os.Open(from) //nolint:gosec // from a checkpoint or from Blanks
	if err != nil {
		return fmt.Errorf("open disk: %w", err)
	}
	defer func() { _ = source.Close() }() // read-only
	if _, err := sparse.Clone(disk, source); err != nil {
		return fmt.Errorf("create disk: %w", err)
	}
	return nil
}

// Extend lengthens a disk that is smaller than a size, and reports whether it was. Its file system is unchanged.
func Extend(disk *os.File, bytes int64) (bool, error) {
	info, err := disk.Stat()
	if bytes -= bytes % sector; err != nil || info.Size() >= bytes {
		return false, err
	}
	return true, disk.Truncate(bytes)
}

// Save copies a disk that nothing writes to into a new file, and flushes it.
func Save(disk *os.File, path string) (engine.Saved, error) {
	var saved engine.Saved
	to, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_RDWR, fileMode) //nolint:gosec // in the caller's directory
	if err != nil {
		return saved, err
	}
	shared, err := sparse.Clone(to, disk)
	if err == nil {
		err = to.Sync()
	}
	if shared {
		saved.SharedBytes = Allocated(to)
	} else {
		saved.Bytes = Allocated(to)
	}
	return saved, errors.Join(err, to.Close())
}

// Allocated returns the disk space that a file uses.
func Allocated(f *os.File) int64 {
	var st unix.Stat_t
	if unix.Fstat(int(f.Fd()), &st) != nil {
		return 0
	}
	return st.Blocks * sector
}
