package guestcmd

import (
	"archive/tar"
	"context"
	"crypto/rand"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/cloister-dev/cloister/internal/lib/sparse"
)

// attributes are what a download retains beside its contents. A zero time is not set.
type attributes struct {
	mode     fs.FileMode
	modified time.Time
}

// openSource opens a file for reading. A FIFO blocks until it has a writer, or ctx is done.
func openSource(ctx context.Context, path string) (*os.File, error) {
	var f *os.File
	opened := make(chan error, 1)
	go func() {
		var err error
		f, err = os.Open(path) //nolint:gosec // the path comes from the user
		opened <- err
	}()
	select {
	case err := <-opened:
		return f, err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// writeLocal writes the file at a path that the user has named. It follows links, and writes directly to a device or a pipe.
func writeLocal(path string, a attributes, write func(io.Writer) error) error {
	if info, err := os.Stat(path); err == nil && !info.Mode().IsRegular() {
		f, err := os.OpenFile(path, os.O_WRONLY, 0) //nolint:gosec // the path comes from the user
		if err != nil {
			return err
		}
		return errors.Join(write(f), f.Close())
	}
	if resolved, err := filepath.EvalSymlinks(path); err == nil {
		path = resolved
	}
	root, err := os.OpenRoot(filepath.Dir(path))
	if err != nil {
		return err
	}
	defer func() { _ = root.Close() }() // read-only
	return replaceFile(root, filepath.Base(path), a, write)
}

// replaceFile writes a sparse file, and gives it its name once it is complete. It retains the owner of a file that it replaces.
func replaceFile(root *os.Root, name string, a attributes, write func(io.Writer) error) error {
	return replaceWith(root, name, func(partial string) error {
		f, err := root.OpenFile(partial, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
		if err != nil {
			return err
		}
		old, err := root.Lstat(name)
		replaces := err == nil && old.Mode().IsRegular()
		if replaces {
			a.mode = inherit(f, old, a.mode)
		}
		_ = f.Chmod(a.mode) // some file systems have no permissions
		holes := &sparse.Writer{File: f}
		if err = errors.Join(write(holes), holes.End()); err == nil && replaces {
			err = f.Sync() // otherwise a power failure could lose both versions
		}
		return errors.Join(err, f.Close(), root.Chtimes(partial, time.Time{}, a.modified))
	})
}

// replaceWith lets create make a file or link under a temporary name, and then renames it.
func replaceWith(root *os.Root, name string, create func(partial string) error) error {
	partial := filepath.Join(filepath.Dir(name), ".cloister-download-"+rand.Text())
	err := create(partial)
	if err == nil {
		err = root.Rename(partial, name)
	}
	if err != nil {
		_ = root.Remove(partial) // it may not exist
	}
	return err
}

// inherit gives f the owner of old, as far as the user may. It returns mode without the group or the others if old excluded them.
func inherit(f *os.File, old fs.FileInfo, mode fs.FileMode) fs.FileMode {
	if h, err := tar.FileInfoHeader(old, ""); err == nil { // it reads the owner on any system
		_ = f.Chown(h.Uid, h.Gid)
	}
	for _, class := range []fs.FileMode{0o070, 0o007} {
		if old.Mode()&class == 0 {
			mode &^= class
		}
	}
	return mode
}
