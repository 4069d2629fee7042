package durable

import (
	"bytes"
	"errors"
	"os"
)

// Contents has the contents of small private files by path, and nil for a missing file.
type Contents map[string][]byte

// ReadContents reads files, so that Restore can undo later changes.
func ReadContents(paths ...string) (Contents, error) {
	c := make(Contents)
	for _, path := range paths {
		text, err := os.ReadFile(path) //nolint:gosec // callers name files of their own
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			return nil, err
		}
		c[path] = text
	}
	return c, nil
}

// Restore rewrites the files that have changed, with mode 0600, and deletes those that were missing.
func (c Contents) Restore() error {
	var errs []error
	for path, text := range c {
		now, err := os.ReadFile(path) //nolint:gosec // callers name files of their own
		switch {
		case text == nil && err == nil:
			errs = append(errs, os.Remove(path))
		case text != nil && !bytes.Equal(now, text):
			errs = append(errs, Write(path, text, 0o600))
		}
	}
	return errors.Join(errs...)
}
