package container

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"path/filepath"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
)

// mountRecord returns the file that has the original path of a mount. A guest can rename the directories above a mount, so only the
// mount's ID identifies it.
func (e *Engine) mountRecord(id types.SandboxID, mountID uint64) string {
	return filepath.Join(e.guests.Dir(id), fmt.Sprint("mount-", mountID))
}

// attachVolume records a detached mount, and attaches it in a running guest. A mount that precedes the guest's user namespace could never
// be removed, because the kernel locks it.
func (e *Engine) attachVolume(g *guest, mount *os.File, at string) error {
	var st unix.Statx_t
	if err := unix.Statx(int(mount.Fd()), "", unix.AT_EMPTY_PATH, unix.STATX_MNT_ID, &st); err != nil {
		return fmt.Errorf("identify the mount for %s: %w", at, err)
	}
	if err := os.WriteFile(e.mountRecord(g.id, st.Mnt_id), []byte(at), 0o600); err != nil {
		return err
	}
	return g.inTree(func(t tree) error { return t.attach(mount, at) })
}

// Unmount implements engine.Unmounter.
func (e *Engine) Unmount(_ context.Context, id types.SandboxID, at string) error {
	g, err := e.findRunning(id)
	if err != nil {
		return err
	}
	if !g.rec.RecordsMounts {
		return engine.CannotUnmount(id)
	}
	table, err := g.mountTable()
	if err != nil {
		return err
	}
	for _, m := range table {
		mountID := uint64(m.ID) //nolint:gosec // not negative
		recorded, err := os.ReadFile(e.mountRecord(id, mountID))
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
		if err != nil || string(recorded) != at {
			continue
		}
		if err := g.inTree(func(t tree) error { return t.detach(m.Mountpoint, mountID) }); errors.Is(err, unix.EBUSY) {
			return engine.MountBusy(at, "")
		} else if err != nil {
			return fmt.Errorf("unmount %s in %s: %w", at, id, err)
		}
		_ = os.Remove(e.mountRecord(id, mountID)) // the next mount with that ID replaces it
	}
	return nil
}

// mountTable lists the guest's mounts. The table of one of its processes would omit those outside that process's root.
func (g *guest) mountTable() (table []*mountinfo.Info, err error) {
	proc, err := os.OpenRoot("/proc")
	if err != nil {
		return nil, err
	}
	defer func() { _ = proc.Close() }() // read-only
	err = g.inTree(func(tree) error {
		f, err := proc.Open("thread-self/mountinfo")
		if err != nil {
			return err
		}
		defer func() { _ = f.Close() }() // read-only
		table, err = mountinfo.GetMountsFromReader(f, nil)
		return err
	})
	return table, err
}

// detach removes the mount with an ID. It returns EBUSY also if the path no longer leads to it. It changes the thread's working directory.
func (t tree) detach(at string, mountID uint64) error {
	parent, err := t.openDir(path.Dir(at))
	if err != nil {
		return errors.Join(unix.EBUSY, err)
	}
	defer func() { _ = parent.Close() }() // read-only
	var st unix.Statx_t
	err = unix.Statx(int(parent.Fd()), path.Base(at), unix.AT_SYMLINK_NOFOLLOW|unix.AT_STATX_DONT_SYNC, unix.STATX_MNT_ID, &st)
	if err != nil || st.Mnt_id != mountID {
		return errors.Join(unix.EBUSY, err)
	}
	if err := parent.Chdir(); err != nil {
		return err
	}
	return unix.Unmount(path.Base(at), unix.UMOUNT_NOFOLLOW) // the guest cannot rename a mount point itself
}
