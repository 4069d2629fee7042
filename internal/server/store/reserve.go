package store

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/lib/spare"
)

// etcd exits if it cannot write, and needs a new WAL segment to start. Sandboxes can fill the disk at any time, so the store preallocates
// space: for its database, and in a spare file that it empties to start. Copy-on-write file systems, such as btrfs and ZFS, do not honor
// the first.
const (
	databaseBytes = 32 << 20
	spareBytes    = 32 << 20
	spareName     = "spare"
)

// ReleaseSpare empties the spare file if the disk is full, so that the daemon can start. Run refills it.
func ReleaseSpare(dir string) { spare.Release(filepath.Join(dir, spareName), spareBytes) }

// reserve preallocates space for the database.
func reserve(dir string) error {
	return allocate(filepath.Join(dir, "member", "snap", "db"), databaseBytes)
}

// allocateSpare preallocates space for the next start.
func allocateSpare(dir string) error { return allocate(filepath.Join(dir, spareName), spareBytes) }

// allocate preallocates the first n bytes of a file without changing its size.
func allocate(path string, n int64) error {
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600) //nolint:gosec // in the store's own directory
	if err != nil {
		return err
	}
	err = unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_KEEP_SIZE, 0, n)
	if errors.Is(err, unix.EOPNOTSUPP) {
		err = nil // the file system does not support it
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return fmt.Errorf("reserve %d MiB for %s: %w", n>>20, path, err)
	}
	return nil
}
