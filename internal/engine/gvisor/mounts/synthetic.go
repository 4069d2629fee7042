package mounts

import (
	"path"
	"reflect"

	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/context"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// A guest's sockets and FIFOs in a mount are synthetic: they exist only in the sentry, so their directory may look empty from outside.
// Unless they are open, a restore treats them like cached files, and then links them into the directory that has their path now.

// isSyntheticFile reports whether a dentry is such a file. It has an extra reference for as long as it has a name.
func (d dentry) isSyntheticFile() bool {
	return *private.GoferImpl.Of(d.inode()) == nil && d.fileType() != linux.S_IFDIR
}

// relink gives a hidden synthetic file its name again, and reports false if its directory is gone or another file has the name.
// Preconditions: the guest does not run yet.
func (d dentry) relink(ctx context.Context, name string) bool {
	dir, found := findFile(ctx, d.filesystem(), path.Dir(name))
	if !found {
		return false
	}
	defer dir.public().DecRef(ctx)
	if dir.fileType() != linux.S_IFDIR {
		return false
	}
	if other, taken := findFile(ctx, d.filesystem(), name); taken {
		other.public().DecRef(ctx)
		return false
	}
	old, _ := d.parent()
	private.CacheGoferChild(reflect.ValueOf(dir.v).UnsafePointer(), reflect.ValueOf(d.v).UnsafePointer(), path.Base(name))
	*private.GoferSyntheticChildren.Of(dir.v)++
	old.public().DecRef(ctx)
	return true
}
