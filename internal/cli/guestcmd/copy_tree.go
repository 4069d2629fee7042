package guestcmd

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"

	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/filesystem"
)

// maxDepth is the depth of one directory listing. Deeper directories are listed separately.
const maxDepth = 64

// Default permissions of new files and directories in a guest.
const (
	newFileMode = 0o644
	newDirMode  = 0o755
)

// modes collects the guest paths whose permissions differ from the defaults.
type modes map[fs.FileMode][]string

func (m *modes) add(remote string, mode, fresh fs.FileMode) {
	if mode = mode.Perm(); mode == fresh {
		return
	}
	if *m == nil {
		*m = modes{}
	}
	(*m)[mode] = append((*m)[mode], remote)
}

// copyTreeIn uploads the directory local as remote.
func (c *Copier) copyTreeIn(ctx context.Context, local, remote string) error {
	if to, ok := c.Guest.(treeFiles); ok {
		return c.sendTree(ctx, to, local, remote)
	}
	var modes modes
	err := filepath.WalkDir(local, func(at string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		rel, err := filepath.Rel(local, at)
		if err != nil {
			return err
		}
		target := path.Join(remote, filepath.ToSlash(rel))
		switch {
		case d.IsDir():
			return c.makeDirIn(ctx, d, target, &modes)
		case d.Type().IsRegular():
			return c.copyFileIn(ctx, at, target, &modes)
		}
		c.Skipped++
		return nil
	})
	if err != nil {
		return err
	}
	return c.apply(ctx, modes)
}

// makeDirIn creates a remote directory with the permissions of d. An existing directory is left unchanged.
func (c *Copier) makeDirIn(ctx context.Context, d fs.DirEntry, remote string, modes *modes) error {
	if remote == "" || c.Guest.IsDir(ctx, remote) { // empty is the user's home
		return nil
	}
	at, err := c.Guest.MakeDir(ctx, remote)
	if err != nil {
		return err
	}
	info, err := d.Info()
	if err != nil {
		return err
	}
	modes.add(at, info.Mode(), newDirMode)
	return nil
}

func (c *Copier) copyFileIn(ctx context.Context, local, remote string, modes *modes) error {
	f, err := os.Open(local) //nolint:gosec // the path comes from the user
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // read-only
	info, err := f.Stat()
	if err != nil {
		return err
	}
	length := int64(-1)
	if info.Mode().IsRegular() {
		length = info.Size()
	}
	at, err := c.Guest.Upload(ctx, remote, f, length)
	if err != nil {
		return err
	}
	modes.add(at, info.Mode(), newFileMode)
	return nil
}

// apply sets the permissions in batches, innermost paths first.
func (c *Copier) apply(ctx context.Context, m modes) error {
	const limit = 200
	for mode, paths := range m {
		slices.Reverse(paths)
		for some := range slices.Chunk(paths, limit) {
			if err := c.Guest.Chmod(ctx, mode, some); err != nil {
				return fmt.Errorf("the files were copied, but their permissions could not be set: %w", err)
			}
		}
	}
	return nil
}

// copyTreeOut downloads the directory remote as local, which gets mode if it is new. The guest's names are untrusted, and must not escape
// local.
func (c *Copier) copyTreeOut(ctx context.Context, remote, local string, mode fs.FileMode) error {
	if from, ok := c.Guest.(treeFiles); ok {
		return c.receiveTree(ctx, from, remote, local, mode)
	}
	dirs := map[string]fs.FileMode{}
	if _, err := os.Stat(local); errors.Is(err, fs.ErrNotExist) {
		dirs["."] = mode
	}
	if err := os.MkdirAll(local, newDirMode); err != nil {
		return err
	}
	root, err := os.OpenRoot(local)
	if err != nil {
		return err
	}
	defer func() { _ = root.Close() }() // read-only
	for waiting := []string{"."}; len(waiting) > 0; waiting = waiting[1:] {
		deeper, err := c.copyLevels(ctx, root, remote, waiting[0], dirs)
		if err != nil {
			return err
		}
		waiting = append(waiting, deeper...)
	}
	var failed []error
	// Set permissions last and innermost first, so that read-only directories can be filled.
	for _, rel := range slices.Backward(slices.Sorted(maps.Keys(dirs))) {
		failed = append(failed, root.Chmod(rel, dirs[rel]))
	}
	return errors.Join(failed...)
}

// copyLevels downloads the contents of a subdirectory, and returns the directories too deep for one listing.
func (c *Copier) copyLevels(ctx context.Context, root *os.Root, remote, below string, dirs map[string]fs.FileMode) (deeper []string, err error) {
	top, entries, err := c.Guest.List(ctx, path.Join(remote, filepath.ToSlash(below)), maxDepth)
	if err != nil {
		return nil, err
	}
	for _, e := range entries {
		rel, err := filepath.Rel(top, e.GetPath())
		if err != nil || !filepath.IsLocal(rel) || rel == "." {
			return nil, fmt.Errorf("the remote side listed %q, which is outside %q", e.GetPath(), top)
		}
		here := filepath.Join(below, rel)
		if depth(rel) == maxDepth && isDir(e) {
			deeper = append(deeper, here)
		}
		if err := c.copyEntry(ctx, root, e, here, dirs); err != nil {
			return nil, err
		}
	}
	return deeper, nil
}

func isDir(e *filesystem.EntryInfo) bool {
	return e.GetType() == filesystem.FileType_FILE_TYPE_DIRECTORY
}

// perm returns the permissions of e without the setuid, setgid and sticky bits.
func perm(e *filesystem.EntryInfo) fs.FileMode { return fs.FileMode(e.GetMode()) & fs.ModePerm }

func depth(rel string) int {
	n := 1
	for _, r := range rel {
		if r == filepath.Separator {
			n++
		}
	}
	return n
}

func (c *Copier) copyEntry(ctx context.Context, root *os.Root, e *filesystem.EntryInfo, rel string, dirs map[string]fs.FileMode) error {
	switch e.GetType() {
	case filesystem.FileType_FILE_TYPE_DIRECTORY:
		dirs[rel] = perm(e)
		return root.MkdirAll(rel, 0o700)
	case filesystem.FileType_FILE_TYPE_FILE:
		return c.copyFileInto(ctx, root, e, rel)
	case filesystem.FileType_FILE_TYPE_SYMLINK, filesystem.FileType_FILE_TYPE_UNSPECIFIED:
	}
	c.Skipped++
	return nil
}

func (c *Copier) copyFileInto(ctx context.Context, root *os.Root, e *filesystem.EntryInfo, rel string) error {
	if err := root.MkdirAll(filepath.Dir(rel), 0o755); err != nil {
		return err
	}
	return replaceFile(root, rel, perm(e), c.download(ctx, e.GetPath()))
}
