package volume

import (
	"context"
	"encoding/binary"
	"errors"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/diskclaim"
)

// allocate grows and preallocates a file if there is enough space. After a failure, the caller frees any partial allocation. Errors:
// ErrExhausted.
func (k *Manager) allocate(ctx context.Context, path string, size int64) error {
	k.allocMu.Lock()
	defer k.allocMu.Unlock()
	free, err := k.cfg.Disk.Available(filepath.Dir(path))
	if err != nil {
		return err
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o600) //nolint:gosec // in our own directory
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // nothing was written
	var st unix.Stat_t
	if err := unix.Fstat(int(f.Fd()), &st); err != nil {
		return err
	}
	more := size - st.Blocks*512
	if more > free {
		return errdefs.Exhaustedf("the disk has no space for a volume of %s: it needs %s, and %s are available for volumes", types.FormatBytes(size), types.FormatBytes(more), types.FormatBytes(max(free, 0)))
	}
	if claim := diskclaim.From(ctx); more > 0 && k.onNodeDisk(path) {
		if err := claim.Reserve(more); err != nil {
			return err
		}
		defer func() { _ = claim.Use(more) }() // it is reserved
	}
	k.cfg.Disk.Grow(filepath.Dir(path), more)
	err = unix.Fallocate(int(f.Fd()), 0, 0, size)
	switch {
	case errors.Is(err, unix.ENOSPC), errors.Is(err, unix.EFBIG), errors.Is(err, unix.EDQUOT):
		return errdefs.Exhaustedf("the disk has no space for a volume of %s", types.FormatBytes(size))
	case errors.Is(err, unix.EOPNOTSUPP):
		return errdefs.Conflictf("the file system cannot reserve space for a volume: omit the size")
	}
	return err
}

// trimDisk truncates a disk to the size of its file system. A failed or interrupted resize leaves it larger.
func trimDisk(disk string) error {
	f, err := os.OpenFile(disk, os.O_RDWR, 0) //nolint:gosec // in our own directory
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // nothing was written
	info, err := f.Stat()
	if err != nil {
		return err
	}
	size, err := ext4Size(f)
	if err != nil || size == 0 {
		return err
	}
	return f.Truncate(min(size, info.Size())) // even at the same size, to free blocks past the end
}

// ext4Size reads a file system's size in bytes from its superblock. It returns 0 if the file is not ext4.
func ext4Size(f *os.File) (int64, error) {
	var b [1024]byte
	if _, err := f.ReadAt(b[:], 1024); err != nil {
		return 0, err
	}
	number := binary.LittleEndian.Uint32
	if binary.LittleEndian.Uint16(b[0x38:]) != 0xEF53 {
		return 0, nil
	}
	blocks := uint64(number(b[0x4:]))
	if has64Bit := number(b[0x60:])&0x80 != 0; has64Bit {
		blocks |= uint64(number(b[0x150:])) << 32
	}
	return int64(blocks << (10 + number(b[0x18:]))), nil //nolint:gosec // no disk has 2^63 bytes
}

// tidy deletes the local volumes that an earlier process was creating or filling, and frees the space of interrupted resizes. Failures are
// harmless and ignored.
func tidy(dir string) {
	halves, _ := filepath.Glob(filepath.Join(dir, stagingPrefix+"*")) // fails only for a bad pattern
	for _, left := range halves {
		_ = unmountDisk(left)
		_ = os.RemoveAll(left)
	}
	copies, _ := filepath.Glob(filepath.Join(dir, "*", unfinished))
	for _, left := range copies {
		at := filepath.Dir(left)
		_ = unmountDisk(at)
		_ = os.Rename(at, filepath.Join(dir, removedPrefix+filepath.Base(at)))
	}
	disks, _ := filepath.Glob(filepath.Join(dir, "*", diskFile))
	for _, disk := range disks {
		if mounted, err := isMount(filepath.Join(filepath.Dir(disk), filesDir)); err == nil && !mounted { // a resize unmounts the disk first
			_ = trimDisk(disk)
		}
	}
}

// ownDirs returns the volume directories that this host does not share.
func (k *Manager) ownDirs() map[string]struct{} {
	out := make(map[string]struct{})
	if k.cfg.Dir == "" {
		return out
	}
	out[k.cfg.Dir] = struct{}{}
	notes, _ := filepath.Glob(k.recordFile("*"))
	for _, note := range notes {
		name := filepath.Base(note)
		kept, err := k.recordedDriver(types.VolumeID(name[:len(name)-len(filepath.Ext(name))]))
		if d, ok := kept.(*directory); err == nil && ok && !d.shared {
			out[d.dir] = struct{}{}
		}
	}
	return out
}
