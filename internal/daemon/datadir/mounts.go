package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/mounttable"
)

// CheckNoMountsBelow returns ErrConflict if a file system is mounted below a directory. Deleting the directory would delete its files too.
func CheckNoMountsBelow(dir string) error {
	parent, err := filepath.EvalSymlinks(filepath.Dir(dir)) // a deletion does not follow dir itself
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	mounts, err := mounttable.Visible()
	if err != nil {
		return fmt.Errorf("list mounts: %w", err)
	}
	for _, m := range mounts {
		if strings.HasPrefix(m.Mountpoint, filepath.Join(parent, filepath.Base(dir))+"/") {
			return errdefs.Conflictf("a file system is mounted at %s: unmount it, and run the command again", m.Mountpoint)
		}
	}
	return nil
}
