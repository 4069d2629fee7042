package loopfs

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/lib/hoststat"
)

// XFS cannot shrink, and a hole below its free space could lose a write. An image therefore returns space with a balloon: a file in it that
// is allocated but never written. The image has holes exactly below that file. Both directions are ordered so that a crash leaves no other
// hole.
const (
	balloonFile = "balloon"
	// An image with maxSurplus bytes more free space than it needs returns all but keptSurplus. Growth overshoots by less than either.
	maxSurplus, keptSurplus = 4 << 30, 3 << 30
)

func (s Disk) balloon() string { return filepath.Join(s.node, balloonFile) }

// Returned returns how many bytes of a data directory's image were returned to the host. Its file system reports them as used.
func Returned(dataDir string) int64 {
	size, holes := measure(filepath.Join(dataDir, "node", balloonFile))
	return size - holes
}

// exposed returns the bytes of a data directory's image that XFS can write to although the host has not allocated them.
func exposed(dataDir string) int64 {
	_, holes := measure(filepath.Join(dataDir, imageFile))
	return max(0, holes-Returned(dataDir))
}

// Surplus returns how many bytes Shrink would return to the host. It is 0 unless the image grows on demand.
func (s Disk) Surplus() int64 {
	inside, err := hoststat.FreeBytes(s.node)
	if err != nil || s.size != 0 || !HasImage(filepath.Dir(s.image)) {
		return 0
	}
	return surplus(inside, Growable(Settings{DataDir: filepath.Dir(s.image)}), s.headroom)
}

// surplus is the counterpart of growth.
func surplus(inside, outside, headroom int64) int64 {
	extra := inside - min(max(MinHeadroom, headroom), (inside+outside)/2)
	if extra < maxSurplus {
		return 0
	}
	return (extra - keptSurplus) / growthUnit * growthUnit
}

// Shrink returns the surplus of the mounted image to the host.
//
// Preconditions: no Grow, Reserve or other Shrink is in progress.
func (s Disk) Shrink(ctx context.Context) error {
	bytes := s.Surplus()
	if bytes == 0 {
		return nil
	}
	if err := s.inflate(bytes); err != nil {
		return fmt.Errorf("shrink %s: %w", s.image, err)
	}
	s.log.InfoContext(ctx, "storage image shrunk", slog.String("path", s.image), slog.Int64("bytes", bytes))
	return nil
}

// inflate enlarges the balloon, and punches the holes below it.
func (s Disk) inflate(bytes int64) error {
	if mounted, err := s.mounted(); err != nil || !mounted { // the extents would be those of another disk
		return errors.Join(errors.New("it is not mounted"), err)
	}
	f, err := os.OpenFile(s.balloon(), os.O_WRONLY|os.O_CREATE, 0o400)
	if err != nil {
		return err
	}
	size, _ := measure(s.balloon())
	if err := errors.Join(unix.Fallocate(int(f.Fd()), 0, 0, size+bytes), f.Sync(), f.Close()); err != nil {
		return err
	}
	return s.belowBalloon(unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, 0)
}

// deflate allocates the space below up to bytes of the balloon's end, and frees it for XFS.
func (s Disk) deflate(bytes int64) error {
	size, _ := measure(s.balloon())
	if bytes = min(bytes, size); bytes == 0 {
		return nil
	}
	if err := s.belowBalloon(0, size-bytes); err != nil {
		return err
	}
	return os.Truncate(s.balloon(), size-bytes)
}

// belowBalloon calls fallocate on the image for the balloon's extents from an offset on.
func (s Disk) belowBalloon(mode uint32, from int64) error {
	ranges, err := unwrittenRanges(s.balloon(), from)
	if err != nil {
		return err
	}
	return fallocateRanges(s.image, mode, ranges)
}

// byteRange is a part of the image.
type byteRange struct{ off, bytes int64 }

func fallocateRanges(path string, mode uint32, ranges []byteRange) error {
	f, err := os.OpenFile(path, os.O_WRONLY, 0) //nolint:gosec // in our own directory
	if err != nil {
		return err
	}
	for i := 0; i < len(ranges) && err == nil; i++ {
		err = unix.Fallocate(int(f.Fd()), mode, ranges[i].off, ranges[i].bytes)
	}
	return errors.Join(err, f.Sync(), f.Close())
}

// fiemap is struct fiemap of linux/fiemap.h, with space for its extents.
type fiemap struct {
	start, length           int64
	flags, mapped, count, _ uint32
	extents                 [256]struct {
		logical, physical, length int64
		_                         [2]uint64
		flags                     uint32
		_                         [3]uint32
	}
}

const (
	ioctlFiemap     = 0xC020660B
	extentLast      = 0x1
	extentUnwritten = 0x800
)

// unwrittenRanges returns where a file's allocated but unwritten blocks are on its device, from an offset on. A missing file has none.
func unwrittenRanges(path string, from int64) (ranges []byteRange, err error) {
	f, err := os.Open(path) //nolint:gosec // in our own directory
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }() // read-only
	for {
		m := &fiemap{start: from, length: 1 << 60}
		m.count = uint32(len(m.extents))
		if _, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), ioctlFiemap, uintptr(unsafe.Pointer(m))); errno != 0 { //nolint:gosec // x/sys lacks this ioctl
			return nil, fmt.Errorf("read the extents of %s: %w", path, errno)
		}
		if m.mapped == 0 {
			return ranges, nil
		}
		for _, e := range m.extents[:m.mapped] {
			if skip := max(0, from-e.logical); e.flags&^extentLast == extentUnwritten {
				ranges = append(ranges, byteRange{e.physical + skip, e.length - skip})
			}
			from = e.logical + e.length
		}
	}
}
