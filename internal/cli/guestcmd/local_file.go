package guestcmd

import (
	"archive/tar"
	"crypto/rand"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/cloister-dev/cloister/internal/lib/sparse"
)

// writeLocal writes the file at a path that the user has named. It follows links, and writes directly to a device or a pipe.
func writeLocal(path string, mode fs.FileMode, write func(io.Writer) error) error {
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
	return replaceFile(root, filepath.Base(path), mode, write)
}

// replaceFile writes a sparse file, and gives it its name once it is complete. It retains the mode and the owner of a file that it replaces.
func replaceFile(root *os.Root, name string, mode fs.FileMode, write func(io.Writer) error) error {
	partial := filepath.Join(filepath.Dir(name), ".cloister-download-"+rand.Text())
	f, err := root.OpenFile(partial, os.O_WRONLY|os.O_CREATE|os.O_EXCL, mode)
	if err != nil {
		return err
	}
	old, err := root.Lstat(name)
	replaces := err == nil && old.Mode().IsRegular()
	if replaces {
		inherit(f, old)
	}
	holes := &sparse.Writer{File: f}
	if err = errors.Join(write(holes), holes.End()); err == nil && replaces {
		err = f.Sync() // otherwise a power failure could lose both versions
	}
	if err = errors.Join(err, f.Close()); err == nil {
		err = root.Rename(partial, name)
	}
	if err != nil {
		return errors.Join(err, root.Remove(partial))
	}
	return nil
}

// inherit gives f the owner and the mode of old, as far as the user and the file system allow.
func inherit(f *os.File, old fs.FileInfo) {
	if h, err := tar.FileInfoHeader(old, ""); err == nil { // it reads the owner on any system
		_ = f.Chown(h.Uid, h.Gid)
	}
	_ = f.Chmod(old.Mode().Perm())
}
