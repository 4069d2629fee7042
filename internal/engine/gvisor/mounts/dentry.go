package mounts

import (
	"path"
	"reflect"
	"sync/atomic"
	"unsafe"

	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/context"
	"gvisor.dev/gvisor/pkg/fspath"
	"gvisor.dev/gvisor/pkg/sentry/kernel/auth"
	"gvisor.dev/gvisor/pkg/sentry/vfs"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

func (d dentry) filesystem() *vfs.Filesystem {
	return private.GoferPublicFS.Of(private.GoferFS.Get(d.inode()))
}

func (d dentry) fileType() uint32 { return private.GoferMode.Of(d.inode()).Load() & linux.S_IFMT }

func (d dentry) isDestroyed() bool { return private.GoferRefs.Of(d.v).Load() < 0 }

// parent returns false for the root.
func (d dentry) parent() (dentry, bool) {
	p := atomic.LoadPointer((*unsafe.Pointer)(private.GoferParent.Pointer(d.v)))
	return dentry{reflect.NewAt(reflect.TypeOf(d.v).Elem(), p).Interface()}, p != nil
}

// path returns the dentry's path in its file system, or false if it or a parent has lost its name.
func (d dentry) path() (name string, ok bool) {
	mu := private.GoferRenameMu.Of(d.filesystem().Impl())
	mu.RLock()
	defer mu.RUnlock()
	for more := true; more; d, more = d.parent() {
		if d.public().IsDead() {
			return "", false
		}
		name = path.Join(*private.GoferName.Of(d.v), name)
	}
	return name, true
}

// acquire takes a reference, also the first, unless the dentry is destroyed.
func (d dentry) acquire() bool {
	mu := private.GoferRenameMu.Of(d.filesystem().Impl())
	mu.RLock()
	defer mu.RUnlock()
	if d.isDestroyed() {
		return false
	}
	d.public().IncRef()
	return true
}

// walkUp visits the dentries at and below d, children first. A dentry is idle if neither it nor one below it is more than watched or
// cached. Preconditions: nothing else uses the file system.
func (d dentry) walkUp(name string, visit func(name string, d dentry, idle bool)) (idle bool) {
	refs := private.GoferRefs.Of(d.v).Load()
	if d.isSyntheticFile() {
		refs--
	}
	children := private.GoferChildren.Value(d.v)
	for base, child := range children.Seq2() {
		if !child.IsNil() && (dentry{child.Interface()}).walkUp(path.Join(name, base.String()), visit) {
			refs-- // each child has one
		}
	}
	visit(name, d, refs == 0)
	return refs == 0
}

// findFile returns a reference to the dentry that has a path now. It follows no symbolic links and no mounts. In a shared mount, gVisor
// also invalidates the dentries on that path whose files are gone.
func findFile(ctx context.Context, fs *vfs.Filesystem, name string) (dentry, bool) {
	v, top := fs.VirtualFilesystem(), rootOf(fs).public()
	mount := v.NewDisconnectedMount(fs, top, &vfs.MountOptions{})
	defer mount.DecRef(ctx)
	root, creds := vfs.MakeVirtualDentry(mount, top), auth.NewRootCredentials(auth.CredentialsFromContext(ctx).UserNamespace.Root())
	at := &vfs.PathOperation{Root: root, Start: root, Path: fspath.Parse(name), ResolveFlags: linux.RESOLVE_NO_SYMLINKS}
	found, err := v.GetDentryAt(ctx, creds, at, &vfs.GetDentryOptions{})
	if err != nil {
		return dentry{}, false
	}
	found.Mount().DecRef(ctx)
	return dentry{found.Dentry().Impl()}, true
}

// revalidate refreshes the dentry's attributes, or invalidates it.
func (d dentry) revalidate(ctx context.Context) {
	if name, ok := d.path(); ok {
		if now, ok := findFile(ctx, d.filesystem(), name); ok {
			now.public().DecRef(ctx)
		}
	}
}

// child returns a cached child, without a reference.
func (d dentry) child(name string) (dentry, bool) {
	mu := private.GoferChildrenMu.Of(d.v)
	mu.Lock()
	defer mu.Unlock()
	child := private.GoferChildren.Value(d.v).MapIndex(reflect.ValueOf(name))
	if !child.IsValid() || child.IsNil() {
		return dentry{}, false
	}
	return dentry{child.Interface()}, true
}

// evictCached destroys the dentries of a file system that are neither used nor watched.
func evictCached(ctx context.Context, fs *vfs.Filesystem) {
	for _, d := range findDentries(fs, func(d dentry) bool { return !d.inUse() && d.public().Watches().Size() == 0 }) {
		d.public().MarkEvictable()
		d.public().OnZeroWatches(ctx) // rechecks the caching
	}
}
