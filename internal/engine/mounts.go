package engine

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// Owner is a user and group of a guest.
type Owner struct{ UID, GID uint32 }

// Chowner is an Engine that can make a user of a running guest the owner of mounts.
type Chowner interface {
	// PrepareHome looks up a user by name or ID. An unknown name resolves to root. For each mount path inside the user's home, the
	// root-owned directories between the home and the mount are given to the user.
	PrepareHome(ctx context.Context, id types.SandboxID, user string, paths []string) (Owner, error)
	// ChownMount changes the owner of a mount's top directory.
	ChownMount(ctx context.Context, id types.SandboxID, path string, to Owner) error
}

// MountPointError is the ErrInvalid for a mount whose path, or a part of it, is a file in the guest.
type MountPointError struct{ Path string }

func (e *MountPointError) Error() string {
	return "cannot mount a volume at " + e.Path + ": that path, or a part of it, is a file in the sandbox"
}

// Unwrap returns the error's kind.
func (*MountPointError) Unwrap() error { return errdefs.ErrInvalid }

// ErrMountChanged is the ErrConflict for a guest that cannot be restored because one of its mounts has changed since the checkpoint.
var ErrMountChanged = errdefs.Conflictf("a mount has changed")

// ErrMountRequired is the ErrInvalid for the restore of a checkpoint without one of its mounts.
var ErrMountRequired = errdefs.Invalidf("the checkpoint requires a directory")

// MountBusy returns the ErrConflict for a mount that cannot be removed. why may be empty.
func MountBusy(path, why string) error {
	return errdefs.Conflictf("the mount at %s is busy: %s", path, cmp.Or(why, "a process has a file or its working directory in it"))
}

// CannotUnmount returns the ErrUnsupported for a guest that an earlier release has started.
func CannotUnmount(id types.SandboxID) error {
	return errdefs.Unsupportedf("sandbox %s was started by an earlier version, which cannot remove a mount: run `cloister sandbox restart %[1]s` first", id)
}

// LockHolder is an Engine that retains a guest's file locks in shared mounts after a memory Save with Hold, even once the guest is stopped.
// The first Start from the checkpoint takes them over. A Start that cannot guarantee one of the guest's locks returns ErrConflict.
type LockHolder interface {
	// ReleaseLocks frees the locks of a checkpoint. Deleting the checkpoint frees them too, but only after a moment.
	ReleaseLocks(ctx context.Context, checkpoint string) error
}

// Freezer is an Engine that can stop a guest's processes, and with them its writes to mounts, until Thaw.
type Freezer interface {
	// Freeze does nothing for a frozen guest. It returns ErrNotFound if the guest does not exist. After another error, the guest may be
	// frozen. A successful Save without Hold thaws it.
	Freeze(ctx context.Context, id types.SandboxID) error
}

// LateMounts returns the mounts in now whose paths are not in had, the mount paths of a checkpoint. It returns ErrMountRequired if now lacks a
// path in had.
func LateMounts(had []string, now []Mount) (late []Mount, err error) {
	missing := slices.Clone(had)
	for _, m := range now {
		if i := slices.Index(missing, m.Path); i >= 0 {
			missing = slices.Delete(missing, i, i+1)
		} else {
			late = append(late, m)
		}
	}
	if len(missing) > 0 {
		return nil, fmt.Errorf("%w mounted at %s", ErrMountRequired, strings.Join(missing, ", and at "))
	}
	return late, nil
}
