//go:build linux

package sparse

import (
	"errors"
	"io"
	"os"

	"golang.org/x/sys/unix"
)

// Clone fills the empty file dst with the content of src. It reports whether it used a reflink. Otherwise it copies the data and
// keeps the holes.
func Clone(dst, src *os.File) (reflinked bool, err error) {
	if unix.IoctlFileClone(int(dst.Fd()), int(src.Fd())) == nil {
		return true, nil
	}
	info, err := src.Stat()
	if err != nil {
		return false, err
	}
	if err := dst.Truncate(info.Size()); err != nil {
		return false, err
	}
	return false, Extents(src, info.Size(), func(at, length int64) error {
		_, err := io.Copy(io.NewOffsetWriter(dst, at), io.NewSectionReader(src, at, length))
		return err
	})
}

// Reflink shares length bytes of src with dst. The offsets must be multiples of the block size. A length of 0 extends to the end of src.
func Reflink(dst *os.File, dstOffset int64, src *os.File, srcOffset, length int64) error {
	return unix.IoctlFileCloneRange(int(dst.Fd()), &unix.FileCloneRange{
		Src_fd: int64(src.Fd()), Src_offset: uint64(srcOffset), Src_length: uint64(length), Dest_offset: uint64(dstOffset), //nolint:gosec // not negative
	})
}

// ProbeReflink returns nil if files in dir can share blocks. It uses two temporary files, named as by [os.CreateTemp].
func ProbeReflink(dir, pattern string) (err error) {
	remove := func(f *os.File) { err = errors.Join(err, f.Close(), os.Remove(f.Name())) }
	src, err := os.CreateTemp(dir, pattern)
	if err != nil {
		return err
	}
	defer remove(src)
	dst, err := os.CreateTemp(dir, pattern)
	if err != nil {
		return err
	}
	defer remove(dst)
	if _, err := src.Write(make([]byte, 16*block)); err != nil { // too large to be stored inline
		return err
	}
	return Reflink(dst, 0, src, 0, 0)
}
