package loopfs

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// hostSpare is the free space in bytes that Reserve and Grow leave on the host's disk. The daemon needs 3 GiB to start.
const hostSpare = 4 << 30

// Reserve allocates the holes of a data directory's image, if it has one. XFS accepts a write before it reaches the host's disk, so a
// write into a hole is lost if that disk is full. Images of earlier releases have holes, and fstrim creates new ones. Errors: ErrExhausted.
func Reserve(dataDir string) error { return allocate(filepath.Join(dataDir, imageFile), hostSpare) }

// measure returns a file's size and its unallocated bytes. Both are 0 if it does not exist.
func measure(path string) (size, holes int64) {
	var st unix.Stat_t
	if unix.Stat(path, &st) != nil {
		return 0, 0
	}
	return st.Size, max(0, st.Size-st.Blocks*512)
}

// allocate fills a file's holes, if spare bytes remain free.
func allocate(path string, spare int64) error {
	size, holes := measure(path)
	if holes == 0 {
		return nil
	}
	free, err := FreeBytes(filepath.Dir(path))
	if err != nil {
		return err
	}
	if holes+spare > free {
		return errdefs.Exhaustedf("cannot allocate %s: free another %s on its disk", path, types.FormatBytes(holes+spare-free))
	}
	f, err := os.OpenFile(path, os.O_WRONLY, 0) //nolint:gosec // in our own directory
	if err != nil {
		return err
	}
	if err := errors.Join(unix.Fallocate(int(f.Fd()), 0, 0, size), f.Sync(), f.Close()); err != nil {
		return fmt.Errorf("allocate %s: %w", path, err)
	}
	return nil
}
