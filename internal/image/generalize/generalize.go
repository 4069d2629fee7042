// Package generalize removes the identity of a Linux system from a raw disk, so that the disk can serve as an image.
//
// The disk is untrusted. This package parses only its partition table. It leaves ext2, ext3 and ext4 file systems to e2fsprogs, which the
// caller must confine, and does not change other file systems.
package generalize

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/lib/sparse"
)

// Tool runs a program of e2fsprogs with the scratch file as its last argument. It returns the combined output and the exit code.
type Tool func(ctx context.Context, input, program string, args ...string) (output string, code int, err error)

// ErrUnchanged means that the disk may still have the identity and the user data of a system.
var ErrUnchanged = errors.New("its keys and user data cannot be removed")

// Disk generalizes each root file system on a disk. It edits a copy in scratch, and writes that back only if it passes a check. It
// accepts a disk without a Unix system, such as that of Windows, as it is. After an error, the disk must not become an image.
func Disk(ctx context.Context, disk, scratch *os.File, run Tool) error {
	all, err := partitionsOf(disk)
	if err != nil {
		return err
	}
	found := false
	for _, p := range all {
		if !p.has(disk, extMagicOffset, extMagic) {
			continue
		}
		if err := errors.Join(ctx.Err(), scratch.Truncate(0), scratch.Truncate(p.size)); err != nil {
			return err
		}
		if err := copyData(scratch, 0, disk, p); err != nil {
			return err
		}
		isRoot, err := reset(ctx, run)
		if err != nil {
			return fmt.Errorf("%w: %w", ErrUnchanged, err)
		}
		if !isRoot {
			continue
		}
		if err := unix.Fallocate(int(disk.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, p.start, p.size); err != nil {
			return fmt.Errorf("clear the partition: %w", err)
		}
		if err := copyData(disk, p.start, scratch, extent{0, p.size}); err != nil {
			return err
		}
		found = true
	}
	if found || !slices.ContainsFunc(all, func(p extent) bool { return p.mayHoldUnix(disk) }) {
		return nil
	}
	return fmt.Errorf("%w: it has no root file system of the type ext2, ext3 or ext4", ErrUnchanged)
}

// copyData copies a part of a file, except its holes, to an offset in another.
func copyData(to *os.File, offset int64, from *os.File, part extent) error {
	return sparse.Extents(from, part.end(), func(at, length int64) error {
		start, end := max(at, part.start), min(at+length, part.end())
		if start >= end {
			return nil
		}
		if _, err := from.Seek(start, io.SeekStart); err != nil {
			return err
		}
		if _, err := to.Seek(offset+start-part.start, io.SeekStart); err != nil {
			return err
		}
		_, err := io.CopyN(to, from, end-start) // uses reflinks if it can
		return err
	})
}
