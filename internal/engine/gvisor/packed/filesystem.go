package packed

import (
	"errors"
	"sync"

	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/atomicbitops"
	"gvisor.dev/gvisor/pkg/context"
	"gvisor.dev/gvisor/pkg/errors/linuxerr"
	"gvisor.dev/gvisor/pkg/sentry/fsimpl/tmpfs"
	"gvisor.dev/gvisor/pkg/sentry/vfs"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// filesystem stands between the overlay and its tmpfs, and shares the dentries of the tmpfs. The overlay passes at most one name to each
// call, and lists a directory before it removes or replaces it. A call therefore needs only its starting directory unpacked.
type filesystem struct {
	vfsfs              vfs.Filesystem
	vfs.FilesystemImpl            // the tmpfs
	mount              *vfs.Mount // of the tmpfs itself
	overlay            *vfs.Filesystem
	// heapBytes estimates what all records take when they are unpacked.
	heapBytes atomicbitops.Int64

	mu      sync.RWMutex
	dirs    map[*vfs.Dentry]recordID // the packed directories that are objects themselves
	links   map[uint64]any           // inodes that are objects and may have packed names, by number
	buckets map[uint64]recordID      // the other hard-linked inodes
	store   store

	// The other fields are not saved.
	layout   *layout
	report   func(error)
	reported map[recordID]bool
	removals int // since forgetDeleted
}

// Tmpfs returns the file system behind the overlay's upper layer.
func Tmpfs(upper vfs.VirtualDentry) *vfs.Filesystem {
	if fs, ok := upper.Mount().Filesystem().Impl().(*filesystem); ok {
		return fs.mount.Filesystem()
	}
	return upper.Mount().Filesystem()
}

// UpperOf returns the upper layer of fs, if that is the guest's disk.
func UpperOf(fs *vfs.Filesystem) (vfs.VirtualDentry, bool) {
	if !private.OverlayOptions.In(fs.Impl()) {
		return vfs.VirtualDentry{}, false
	}
	upper := private.OverlayOptions.Of(fs.Impl()).UpperRoot
	if !upper.Ok() {
		return upper, false
	}
	file := tmpfs.MemoryFileOf(Tmpfs(upper))
	return upper, file != nil && file.ResourceID().Ok()
}

// interpose puts a filesystem between an overlay and its upper layer. After an error nothing has changed. Preconditions: no task runs.
func interpose(ctx context.Context, overlay *vfs.Filesystem, upper vfs.VirtualDentry) (*filesystem, error) {
	v, inner, opts := overlay.VirtualFilesystem(), Tmpfs(upper), upper.Mount().Options()
	l, err := newLayout(ctx, v)
	if err := errors.Join(err, private.Bind(overlay.Impl(), upper.Mount())); err != nil {
		return nil, err
	}
	fs := &filesystem{
		FilesystemImpl: inner.Impl(), mount: v.NewDisconnectedMount(inner, upper.Dentry(), &opts), overlay: overlay, layout: l,
		dirs: map[*vfs.Dentry]recordID{}, links: map[uint64]any{}, buckets: map[uint64]recordID{}, store: store{chunks: map[int]*chunk{}},
	}
	fs.vfsfs.Init(v, inner.FilesystemType(), fs)
	*private.MountFilesystem.Of(upper.Mount()) = &fs.vfsfs
	inner.DecRef(ctx)
	return fs, nil
}

// locked calls f with all locks that records and objects need.
func (fs *filesystem) locked(ctx context.Context, f func() error) (err error) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if fs.layout == nil {
		if fs.layout, err = newLayout(ctx, fs.vfsfs.VirtualFilesystem()); err != nil {
			return err
		}
	}
	fs.store.disk = filestore{tmpfs.MemoryFileOf(fs.mount.Filesystem())}
	for _, mu := range []sync.Locker{private.TmpfsMu.Locker(fs.FilesystemImpl), private.OverlayDirInosMu.Locker(fs.overlay.Impl())} {
		mu.Lock()
		defer mu.Unlock()
	}
	return f()
}

// use unpacks a directory.
func (fs *filesystem) use(ctx context.Context, dir *vfs.Dentry) error {
	fs.mu.RLock()
	id := fs.dirs[dir]
	fs.mu.RUnlock()
	if id != 0 && fs.locked(ctx, func() error { return fs.unpack(addressOf(dir)) }) != nil {
		return linuxerr.EIO
	}
	return nil
}

// enter prepares a call that may look up a name.
func (fs *filesystem) enter(ctx context.Context, rp *vfs.ResolvingPath) error {
	if rp.Done() {
		return nil
	}
	return fs.use(ctx, rp.Start())
}

// removed follows a call that may have deleted a file. Its cost per call is constant on average.
func (fs *filesystem) removed() {
	const stalePart = 16 // of the links, at most
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if fs.removals++; fs.layout != nil && fs.removals > len(fs.links)/stalePart {
		fs.removals = 0
		fs.forgetDeleted()
	}
}

// OpenAt opens directories on the mount of the tmpfs, because their descriptors assert the type of their file system.
func (fs *filesystem) OpenAt(ctx context.Context, rp *vfs.ResolvingPath, opts vfs.OpenOptions) (*vfs.FileDescription, error) {
	if err := fs.use(ctx, rp.Start()); err != nil {
		return nil, err
	}
	if rp.Done() && opts.Flags&linux.O_DIRECTORY != 0 {
		dir := vfs.MakeVirtualDentry(fs.mount, rp.Start())
		return rp.VirtualFilesystem().OpenAt(ctx, rp.Credentials(), &vfs.PathOperation{Root: dir, Start: dir}, &opts)
	}
	return fs.FilesystemImpl.OpenAt(ctx, rp, opts)
}

func (fs *filesystem) Release(ctx context.Context) { fs.mount.DecRef(ctx) }
