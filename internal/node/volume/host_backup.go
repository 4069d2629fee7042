package volume

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/origin"
	"github.com/cloister-dev/cloister/internal/node/filetree"
)

const (
	// copyTries limits the copies of a volume that a new sandbox changes meanwhile.
	copyTries = 3
	// maxArchivedPath and maxArchivedAttrs limit a file's path and attributes, in bytes, so that they fit into a tar header.
	maxArchivedPath, maxArchivedAttrs = 60 << 10, 512 << 10
)

// OmittedError describes each volume that is missing from an otherwise complete copy.
type OmittedError []string

func (e OmittedError) Error() string { return "the copy lacks " + strings.Join(e, "; ") }

// CopyVolumes copies the node's own directory to a new one, for a backup of the host. Each volume is from one moment. whileIdle must call do
// while no sandbox writes to the volume. needsOrigin has the volumes in which paused sandboxes know files by their identity.
// Errors: OmittedError.
func (k *Manager) CopyVolumes(ctx context.Context, to string, needsOrigin map[types.VolumeID]bool, whileIdle func(id types.VolumeID, do func() error) error) error {
	entries, err := os.ReadDir(k.cfg.Dir)
	if err = errors.Join(ignoreGone(err), os.Mkdir(to, 0o700)); err != nil {
		return err
	}
	var omitted OmittedError
	for _, e := range entries {
		id, from, target := types.VolumeID(e.Name()), filepath.Join(k.cfg.Dir, e.Name()), filepath.Join(to, e.Name())
		switch {
		case e.Type().IsRegular() && !strings.HasPrefix(e.Name(), "."): // records and labels
			err = ignoreGone(copyRecord(from, target))
		case id.Valid() && !exists(filepath.Join(from, unfinished)):
			failure := k.copyIdle(ctx, id, to, needsOrigin[id], whileIdle)
			if failure == nil {
				continue
			}
			if err = errors.Join(os.RemoveAll(target), context.Cause(ctx)); err == nil && exists(from) { // otherwise it was removed meanwhile
				k.cfg.Log.WarnContext(ctx, "volume not backed up", slog.String("volume_id", string(id)), slog.Any("err", failure))
				omitted = append(omitted, fmt.Sprintf("volume %s: %.300s", id, failure.Error()))
			}
		}
		if err != nil {
			return fmt.Errorf("copy volume %s: %w", e.Name(), err)
		}
	}
	if len(omitted) > 0 {
		return omitted
	}
	return nil
}

// copyIdle copies a volume into a directory while neither the file API nor a sandbox writes to it.
func (k *Manager) copyIdle(ctx context.Context, id types.VolumeID, to string, needsOrigin bool, whileIdle func(types.VolumeID, func() error) error) (err error) {
	defer k.HoldWrites(ctx, id)()
	from, target := filepath.Join(k.cfg.Dir, string(id)), filepath.Join(to, string(id))
	for range copyTries {
		if err = whileIdle(id, func() error { return k.copyVolume(ctx, from, target, needsOrigin) }); !errors.Is(err, errdefs.ErrConflict) {
			break
		}
	}
	for _, record := range findPartials(k.cfg.Dir)[id] { // so that the restored node deletes the unfinished uploads
		err = errors.Join(err, copyRecord(record, filepath.Join(to, filepath.Base(record))))
	}
	if err != nil {
		return err
	}
	return Source{Dir: target}.inRoot(func(root *os.Root) error { return filetree.Walk(ctx, root, checkArchivable) })
}

// checkArchivable rejects a file that would fail the whole archive.
func checkArchivable(_ context.Context, dir *os.Root, info fs.FileInfo, name string) error {
	if len(name) > maxArchivedPath {
		return errdefs.Invalidf("directories are nested too deeply")
	}
	if !info.IsDir() && !info.Mode().IsRegular() {
		return nil
	}
	f, err := dir.Open(filepath.Base(name))
	if err != nil {
		return err
	}
	attrs, err := filetree.Attrs(f)
	size := 0
	for attr, value := range attrs {
		size += 3*len(attr) + len(value) + 32 // escaped, in a PAX record
	}
	if size > maxArchivedAttrs {
		err = errdefs.Invalidf("its extended attributes exceed %s", types.FormatBytes(maxArchivedAttrs))
	}
	return errors.Join(err, f.Close())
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
		part, err = diskFile, errors.Join(filetree.Flush(files), os.Mkdir(filepath.Join(to, filesDir), openMode))
	}
	for _, name := range []string{part, retainedDir} {
		if err == nil && exists(filepath.Join(from, name)) {
			err = runTool(ctx, "cp", "-a", "--reflink=auto", "--sparse=auto", "--", filepath.Join(from, name), to)
		}
	}
	if err == nil && !sized { // a disk retains the identities of its files
		if origin.Unmark(filepath.Join(to, filesDir)); needsOrigin {
			err = markOrigin(ctx, files, filepath.Join(to, filesDir), before)
		}
	}
	if after, lookErr := lastChange(ctx, files); lookErr != nil || !after.Equal(before) {
		return errors.Join(errdefs.Conflictf("its files changed during the copy"), lookErr)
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
		err = errors.Join(note(ctx, root, top, ""), filetree.Walk(ctx, root, note))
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
	err = filetree.Walk(ctx, source, func(_ context.Context, dir *os.Root, info fs.FileInfo, name string) error {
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
