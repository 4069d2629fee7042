package volume

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"
	"syscall"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// Templates differ in the ID of their default user, and a volume exists before any sandbox mounts it. A new volume and its uploads
// therefore belong to defaultID, the user of the base template. The first sandbox that mounts it writable adopts it for its own default
// user. Until then, the top directory has the group root and openMode. That marker needs no support from the file system, and survives
// moves and clones.
//
// Volumes of earlier versions have the same marker, and root in place of defaultID.

const defaultID = 1000

// markNew gives the top directory of a new volume its owner and mode, whatever the umask is.
func markNew(dir string) error {
	_ = os.Chown(dir, defaultID, 0) // some file systems have no owners; the mode opens the volume to all users anyway
	return os.Chmod(dir, openMode)
}

func statOf(info fs.FileInfo) *syscall.Stat_t {
	if st, ok := info.Sys().(*syscall.Stat_t); ok {
		return st
	}
	return &syscall.Stat_t{}
}

// isNew reports whether a top directory is as markNew has left it.
func isNew(st *syscall.Stat_t) bool {
	return st.Uid == defaultID && st.Gid == 0 && st.Mode&0o7777 == openMode
}

// isOldDefault reports whether a file is as earlier versions created it without an explicit owner and mode. Every user may already change such a file.
func isOldDefault(st *syscall.Stat_t) bool {
	mode := st.Mode & 0o7777
	return st.Uid == 0 && st.Gid == 0 && (mode == newDirMode || mode == newFileMode)
}

// uploadOwner returns who owns what is uploaded into a directory without an explicit owner.
func uploadOwner(dir fs.FileInfo) (uid, gid int) {
	st := statOf(dir)
	if isNew(st) {
		return defaultID, defaultID
	}
	return int(st.Uid), int(st.Gid)
}

// Adopt changes the owner of the uploads in a volume that has not been adopted yet. It reports whether the top directory must change too.
// The caller does that through the sandbox, which caches its attributes. An interrupted adoption continues with the next call.
func (k *Manager) Adopt(ctx context.Context, id types.VolumeID, uid, gid int) (top bool, err error) {
	if spec, err := k.readRecord(id); err != nil || spec.Driver == types.StorageHost {
		return false, err
	}
	dir, err := k.Files(ctx, id)
	if err != nil {
		return false, err
	}
	root, err := os.OpenRoot(dir)
	if err != nil {
		return false, fmt.Errorf("open volume %s: %w", id, err)
	}
	defer func() { _ = root.Close() }() // only used for lookups
	info, err := root.Stat(".")
	if err != nil {
		return false, err
	}
	a := adoption{root: root, uid: uid, gid: gid}
	switch st := statOf(info); {
	case int(st.Uid) == uid && int(st.Gid) == gid:
		return false, nil
	case isNew(st) && uid == defaultID && gid == defaultID:
		return true, nil
	case isNew(st):
		a.wants = func(st *syscall.Stat_t) bool { return st.Uid == defaultID }
	case isOldDefault(st) && !usedByRoot(root):
		a.wants = isOldDefault
	default:
		return false, nil
	}
	return true, a.below(ctx, ".")
}

// usedByRoot reports whether root has created a directory at the top of a volume, such as .git, which would stop working under another owner.
func usedByRoot(root *os.Root) bool {
	entries, err := fs.ReadDir(root.FS(), ".")
	return err != nil || slices.ContainsFunc(entries, func(e fs.DirEntry) bool {
		if !e.IsDir() || e.Name() == "lost+found" {
			return false
		}
		info, err := root.Lstat(e.Name())
		return err == nil && statOf(info).Uid == 0 && !isOldDefault(statOf(info))
	})
}

type adoption struct {
	root     *os.Root
	uid, gid int
	wants    func(*syscall.Stat_t) bool
}

// below changes the owner of the wanted files in a directory, each directory after its contents.
func (a *adoption) below(ctx context.Context, dir string) error {
	entries, err := fs.ReadDir(a.root.FS(), dir)
	for i := 0; err == nil && i < len(entries); i++ {
		err = errors.Join(ctx.Err(), ignoreGone(a.adopt(ctx, path.Join(dir, entries[i].Name()))))
	}
	return err
}

func (a *adoption) adopt(ctx context.Context, name string) error {
	info, err := a.root.Lstat(name)
	if err != nil || !a.wants(statOf(info)) {
		return err
	}
	if info.IsDir() {
		if err := a.below(ctx, name); err != nil {
			return err
		}
	}
	return a.root.Lchown(name, a.uid, a.gid)
}
