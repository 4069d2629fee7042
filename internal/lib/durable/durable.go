// Package durable writes files atomically and durably, so that a crash or power failure never leaves a partial file.
package durable

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"strings"
)

// Write atomically replaces a file with data. Once it has returned nil, the new content survives a power failure.
func Write(path string, data []byte, mode os.FileMode) error {
	return Replace(path, mode, func(f *os.File) error {
		_, err := f.Write(data)
		return err
	})
}

// Replace is like Write but calls write to produce the content. The directory needs space for both versions.
func Replace(path string, mode os.FileMode, write func(*os.File) error) error {
	f, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+".*")
	if err != nil {
		return err
	}
	err = write(f)
	if err == nil {
		err = errors.Join(f.Chmod(mode), f.Sync())
	}
	if err = errors.Join(err, f.Close()); err == nil {
		err = rename(f.Name(), path)
	}
	if err != nil {
		_ = os.Remove(f.Name()) // already renamed if only the final sync failed
	}
	return err
}

// Create writes and syncs a new file. It does not sync the directory; the caller does that when it moves the file into place.
func Create(path string, data []byte, mode os.FileMode) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, mode) //nolint:gosec // callers name files of their own
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	if err == nil {
		err = f.Sync()
	}
	return errors.Join(err, f.Close())
}

// Move renames a file or directory and syncs the destination's parent. It first syncs a regular file. The files in a directory must be
// synced already.
func Move(from, to string) error {
	if err := syncFile(from); err != nil {
		return err
	}
	return rename(from, to)
}

// MoveTree is Move for a directory whose files may not be synced.
func MoveTree(from, to string) error {
	if err := SyncTree(from); err != nil {
		return err
	}
	return rename(from, to)
}

// Link syncs a file and gives it a second name. Errors: fs.ErrExist if the name is taken.
func Link(from, to string) error {
	if err := syncFile(from); err != nil {
		return err
	}
	if err := os.Link(from, to); err != nil {
		return err
	}
	return SyncDir(filepath.Dir(to))
}

// SyncTree syncs a file, or a directory with everything below it.
func SyncTree(root string) error {
	return filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if entry.IsDir() {
			return SyncDir(path)
		}
		return syncFile(path)
	})
}

// syncFile ignores everything but a regular file.
func syncFile(path string) error {
	if info, err := os.Lstat(path); err != nil || !info.Mode().IsRegular() {
		return err
	}
	access := os.O_RDONLY
	if runtime.GOOS == "windows" { // it syncs only a writable handle
		access = os.O_WRONLY
	}
	f, err := os.OpenFile(path, access, 0) //nolint:gosec // callers name files of their own
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}

func rename(from, to string) error {
	if err := os.Rename(from, to); err != nil {
		return err
	}
	return SyncDir(filepath.Dir(to))
}

// SyncDir syncs the entries of a directory.
func SyncDir(path string) error {
	if runtime.GOOS == "windows" { // it cannot sync a directory
		return nil
	}
	d, err := os.Open(path) //nolint:gosec // callers name directories of their own
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}

// RemoveLeftovers deletes the temporary files that crashes during writes of path have left. No write of path may be in flight.
func RemoveLeftovers(path string) error {
	dir := filepath.Dir(path)
	entries, err := os.ReadDir(dir)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	for _, entry := range entries {
		suffix, ok := strings.CutPrefix(entry.Name(), "."+filepath.Base(path)+".")
		if ok && suffix != "" && strings.Trim(suffix, "0123456789") == "" {
			err = errors.Join(err, os.Remove(filepath.Join(dir, entry.Name())))
		}
	}
	return err
}
