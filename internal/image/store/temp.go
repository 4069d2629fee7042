package store

import (
	"crypto/rand"
	"errors"
	"os"
	"path/filepath"

	"github.com/cloister-dev/cloister/internal/lib/durable"
)

// TempDir returns the directory for incomplete files. It is on the images' file system, and Recover empties it.
func (s *Store) TempDir() string { return filepath.Join(s.cfg.Dir, "tmp") }

// TrashPath returns an unused path in TempDir, for a file that is about to be deleted.
func (s *Store) TrashPath() string { return filepath.Join(s.TempDir(), "gone-"+rand.Text()) }

// discard atomically moves a path to the temporary directory and then deletes it. It creates nothing, so that it works on a full disk.
func (s *Store) discard(path string) error {
	trash := s.TrashPath()
	if err := os.Rename(path, trash); err != nil {
		return err
	}
	return os.RemoveAll(trash)
}

// ReplaceFile writes a small file on the store's file system atomically.
func (s *Store) ReplaceFile(path string, data []byte) error {
	work, err := os.MkdirTemp(s.TempDir(), "record-")
	if err != nil {
		return err
	}
	from := filepath.Join(work, "record")
	err = durable.Create(from, data, 0o600)
	if err == nil {
		err = durable.Move(from, path)
	}
	return errors.Join(err, os.RemoveAll(work))
}
