package volume

import (
	"errors"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/lib/durable"
	"github.com/cloister-dev/cloister/internal/node/filetree"
)

// flushDir syncs a directory's entries.
func flushDir(root *os.Root, name string) error {
	d, err := root.OpenFile(name, os.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}

// finish syncs a newly filled volume and removes its unfinished marker. A volume that still has the marker after a power loss is deleted.
func finish(files string) error {
	root, err := os.OpenRoot(files)
	if err != nil {
		return err
	}
	if err := errors.Join(filetree.Flush(root), root.Close()); err != nil {
		return err
	}
	dir := filepath.Dir(files)
	return errors.Join(os.Remove(filepath.Join(dir, unfinished)), durable.SyncDir(dir))
}
