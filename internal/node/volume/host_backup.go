package volume

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/origin"
	"github.com/cloister-dev/cloister/internal/node/volume/backup"
)

// copyTries limits the copies of a volume that an upload or a new sandbox changes meanwhile.
const copyTries = 3

// CopyVolumes copies the node's own directory to a new one, for a backup of the host. Each volume is from one moment. whileIdle must call do
// while no sandbox writes to the volume. needsOrigin has the volumes in which paused sandboxes know files by their identity.
// Errors: ErrConflict if a volume keeps changing.
func (k *Manager) CopyVolumes(ctx context.Context, to string, needsOrigin map[types.VolumeID]bool, whileIdle func(id types.VolumeID, do func() error) error) error {
	entries, err := os.ReadDir(k.cfg.Dir)
	if err = errors.Join(ignoreGone(err), os.Mkdir(to, 0o700)); err != nil {
		return err
	}
	for _, e := range entries {
		id, from := types.VolumeID(e.Name()), filepath.Join(k.cfg.Dir, e.Name())
		switch {
		case e.Type().IsRegular() && !strings.HasPrefix(e.Name(), "."): // records and labels
			err = copyRecord(from, filepath.Join(to, e.Name()))
		case id.Valid() && !exists(filepath.Join(from, unfinished)):
			for range copyTries {
				if err = whileIdle(id, func() error { return k.copyVolume(ctx, from, filepath.Join(to, e.Name()), needsOrigin[id]) }); !errors.Is(err, errdefs.ErrConflict) {
					break
				}
			}
		}
		if err != nil && !exists(from) { // removed meanwhile
			err = os.RemoveAll(filepath.Join(to, e.Name()))
		}
		if err != nil {
			return fmt.Errorf("copy volume %s: %w", e.Name(), err)
		}
	}
	return nil
}

func copyRecord(from, to string) error {
	text, err := os.ReadFile(from) //nolint:gosec // our own directory
	if err != nil {
		return err
	}
	return os.WriteFile(to, text, 0o600) //nolint:gosec // likewise
}

// copyVolume copies a volume's directory. Errors: ErrConflict if its files have changed meanwhile.
func (k *Manager) copyVolume(ctx context.Context, from, to string, needsOrigin bool) error {
	if err := errors.Join(os.RemoveAll(to), os.Mkdir(to, 0o700), k.mountDisk(ctx, from)); err != nil {
		return err
	}
	files, err := os.OpenRoot(filepath.Join(from, filesDir))
	if err != nil {
		return err
	}
	defer func() { _ = files.Close() }() // read-only
	before, err := lastChange(ctx, files)
	if err != nil {
		return err
	}
	part, sized := filesDir, exists(filepath.Join(from, diskFile))
	if sized {
		part, err = diskFile, errors.Join(flushTree(files), os.Mkdir(filepath.Join(to, filesDir), openMode))
	}
	if err == nil {
		err = runTool(ctx, "cp", "-a", "--reflink=auto", "--sparse=auto", "--", filepath.Join(from, part), to)
	}
	if err == nil && !sized { // a disk retains the identities of its files
		if origin.Unmark(filepath.Join(to, filesDir)); needsOrigin {
			err = markOrigin(ctx, files, filepath.Join(to, filesDir), before)
		}
	}
	if after, lookErr := lastChange(ctx, files); lookErr != nil || !after.Equal(before) {
		return errors.Join(errdefs.Conflictf("its files changed during the copy: try again when its uploads have finished"), lookErr)
	}
	return err
}

// lastChange returns the newest ctime in a tree.
func lastChange(ctx context.Context, root *os.Root) (last time.Time, err error) {
	note := func(_ context.Context, _ *os.Root, info fs.FileInfo, _ string) error {
		if at := time.Unix(statOf(info).Ctim.Unix()); at.After(last) {
			last = at
		}
		return nil
	}
	top, err := root.Stat(".")
	if err == nil {
		err = errors.Join(note(ctx, root, top, ""), backup.Walk(ctx, root, note))
	}
	return last, err
}

// markOrigin records the identities of a tree's files, and the time of its last change, on its copy.
func markOrigin(ctx context.Context, source *os.Root, copied string, changed time.Time) error {
	to, err := os.OpenRoot(copied)
	if err != nil {
		return err
	}
	defer func() { _ = to.Close() }() // only used for lookups
	err = backup.Walk(ctx, source, func(_ context.Context, dir *os.Root, info fs.FileInfo, name string) error {
		if !info.Mode().IsRegular() {
			return nil
		}
		old, err := dir.OpenFile(filepath.Base(name), os.O_RDONLY|unix.O_NONBLOCK, 0)
		if err != nil {
			return err
		}
		defer func() { _ = old.Close() }() // read-only
		f, err := to.OpenFile(name, os.O_RDONLY|unix.O_NONBLOCK, 0)
		if err != nil {
			return err
		}
		origin.Set(f, origin.Of(old))
		return f.Close()
	})
	origin.MarkCopy(copied, origin.LastChange(source.Name(), changed))
	return err
}

// FinishRestore completes the volumes in a directory that was extracted from a backup of the host. It allocates the space of their disks.
func FinishRestore(dir string) error {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if !e.IsDir() {
			continue
		}
		origin.Renew(filepath.Join(dir, e.Name(), filesDir))
		err = errors.Join(err, ignoreGone(allocateAll(filepath.Join(dir, e.Name(), diskFile))))
	}
	return ignoreGone(err)
}

func allocateAll(disk string) error {
	f, err := os.OpenFile(disk, os.O_WRONLY, 0) //nolint:gosec // our own directory
	if err != nil {
		return err
	}
	info, err := f.Stat()
	if err == nil {
		if err = unix.Fallocate(int(f.Fd()), 0, 0, info.Size()); errors.Is(err, unix.EOPNOTSUPP) {
			err = nil
		}
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return fmt.Errorf("allocate %s: %w", disk, err)
	}
	return nil
}
