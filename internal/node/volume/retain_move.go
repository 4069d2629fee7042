package volume

import (
	"archive/tar"
	"cmp"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/cloister-dev/cloister/internal/lib/durable"
	"github.com/cloister-dev/cloister/internal/node/filetree"
)

// typeRetained marks the entries of an exact copy that belong in the directory of retained files. Releases before 0.5 skip them.
const typeRetained = 'R'

// addRetained sends the lists and the copies in a directory of retained files.
func (s *treeSender) addRetained(dir string) error {
	return ignoreGone(Source{Dir: dir}.inRoot(func(root *os.Root) error {
		entries, err := os.ReadDir(dir)
		for _, e := range entries {
			if info, gone := e.Info(); err == nil && gone == nil && !strings.HasPrefix(e.Name(), ".") {
				var f *os.File
				var h *tar.Header
				if h, f, err = filetree.Links(nil).Header(root, info, e.Name()); f != nil {
					h.Typeflag = typeRetained
					err = s.file(f, h)
				}
				err = ignoreGone(err)
			}
		}
		return err
	}))
}

// takeRetained stores an entry of addRetained. It skips one in a user's upload.
func (t *treeReceiver) takeRetained(h *tar.Header, from io.Reader) error {
	if t.newOwner != nil {
		return nil
	}
	dir := t.retainer.source.Retained
	return cmp.Or(os.MkdirAll(dir, 0o700), durable.Replace(filepath.Join(dir, filepath.Base(h.Name)), 0o600, func(f *os.File) error {
		m := t.metadata(h)
		return errors.Join(t.contents(f, h, from), m.Apply(f))
	}))
}
