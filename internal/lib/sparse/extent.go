//go:build linux

package sparse

import (
	"errors"
	"math"
	"os"

	"golang.org/x/sys/unix"
)

// NextData returns the offset of the first data at or after at. It returns [math.MaxInt64] if only a hole follows.
func NextData(f *os.File, at int64) (int64, error) {
	data, err := unix.Seek(int(f.Fd()), at, unix.SEEK_DATA)
	switch {
	case errors.Is(err, unix.ENXIO):
		return math.MaxInt64, nil
	case errors.Is(err, unix.EINVAL):
		return at, nil // the file system has no holes
	}
	return data, err
}

// Extents calls visit for each range of data that starts in the first size bytes of f.
func Extents(f *os.File, size int64, visit func(at, length int64) error) error {
	for at := int64(0); at < size; {
		data, err := NextData(f, at)
		if err != nil || data >= size {
			return err
		}
		if at, err = unix.Seek(int(f.Fd()), data, unix.SEEK_HOLE); err != nil {
			return err
		}
		if err := visit(data, at-data); err != nil {
			return err
		}
	}
	return nil
}
