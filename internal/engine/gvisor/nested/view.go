package nested

import (
	stdcontext "context"
	"reflect"
	"slices"
	"strings"
	"sync"

	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/context"
	"gvisor.dev/gvisor/pkg/errors/linuxerr"
	"gvisor.dev/gvisor/pkg/fspath"
	"gvisor.dev/gvisor/pkg/sentry/fsimpl/overlay"
	"gvisor.dev/gvisor/pkg/sentry/kernel/auth"
	"gvisor.dev/gvisor/pkg/sentry/vfs"
	"gvisor.dev/gvisor/pkg/state"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/saved"
)

// view is the disk as one overlay of the guest sees it, with its whiteouts and attributes unescaped. It shares the disk's dentries. An
// overlay passes at most one name to each call.
type view struct {
	vfsfs              vfs.Filesystem
	vfs.FilesystemImpl            // the disk
	disk               *vfs.Mount // for descriptors, which assert the type of their file system
	device             uint32

	mu sync.RWMutex `state:"nosave"`
	// origins maps the inode number of a copied file to that of its original.
	origins map[uint64]uint64
	// copying maps the context of each copy-up in progress to the inode number of its original. It is empty during a save.
	copying sync.Map `state:"nosave"`
}

func newView(v *vfs.VirtualFilesystem, dir vfs.VirtualDentry) *view {
	RegisterState()
	disk := dir.Mount().Filesystem()
	w := &view{FilesystemImpl: disk.Impl(), disk: v.NewDisconnectedMount(disk, dir.Mount().Root(), &vfs.MountOptions{}), origins: map[uint64]uint64{}}
	w.vfsfs.Init(v, &overlay.FilesystemType{}, w)
	return w
}

// viewOf returns the view through which an overlay reaches a layer, or nil.
func viewOf(layer vfs.VirtualDentry) *view {
	if !layer.Ok() {
		return nil
	}
	w, _ := layer.Mount().Filesystem().Impl().(*view)
	return w
}

func (w *view) Release(ctx context.Context) { w.disk.DecRef(ctx) }

func (w *view) StatAt(ctx context.Context, rp *vfs.ResolvingPath, opts vfs.StatOptions) (linux.Statx, error) {
	opts.Mask |= linux.STATX_NLINK // otherwise the disk answers from its cache, which lacks the numbers of devices
	stat, err := w.FilesystemImpl.StatAt(ctx, rp, opts)
	if err != nil {
		return stat, err
	}
	stat.DevMinor = w.device
	if stat.RdevMajor == 0 && stat.RdevMinor == whiteoutMinor {
		stat.RdevMinor = 0
	}
	w.mu.RLock()
	defer w.mu.RUnlock()
	if origin, ok := w.origins[stat.Ino]; ok {
		stat.Ino = origin
	}
	return stat, nil
}

func (w *view) MknodAt(ctx context.Context, rp *vfs.ResolvingPath, opts vfs.MknodOptions) error {
	if opts.Mode.FileType() != linux.S_IFCHR || opts.DevMajor != 0 {
		return w.FilesystemImpl.MknodAt(ctx, rp, opts)
	}
	if opts.DevMinor != 0 {
		return linuxerr.EPERM // the overlay's own users must not create whiteouts
	}
	opts.DevMinor = whiteoutMinor
	return w.createWhiteout(ctx, rp, opts)
}

// onDisk returns the same path on the disk's own mount.
func (w *view) onDisk(rp *vfs.ResolvingPath) *vfs.PathOperation {
	start := vfs.MakeVirtualDentry(w.disk, rp.Start())
	path := &vfs.PathOperation{Root: start, Start: start}
	if !rp.Done() {
		path.Path = fspath.Parse(rp.Component())
	}
	return path
}

func (w *view) OpenAt(ctx context.Context, rp *vfs.ResolvingPath, opts vfs.OpenOptions) (*vfs.FileDescription, error) {
	creates := opts.Flags&linux.O_CREAT != 0
	if creates {
		if err := rp.Mount().CheckBeginWrite(); err != nil {
			return nil, err
		}
		defer rp.Mount().EndWrite()
	}
	file, err := rp.VirtualFilesystem().OpenAt(ctx, rp.Credentials(), w.onDisk(rp), &opts)
	if !isCopyUp(ctx) {
		return file, err
	}
	origin, _ := w.copying.LoadAndDelete(ctx)
	if err != nil {
		return nil, err
	}
	stat, _ := file.Stat(ctx, vfs.StatOptions{Mask: linux.STATX_INO | linux.STATX_NLINK}) // empty on error
	if !creates {
		if stat.Nlink == 1 { // other links still lead to the original
			w.copying.Store(ctx, stat.Ino)
		}
		return file, nil
	}
	if number, ok := origin.(uint64); ok {
		w.mu.Lock()
		w.origins[stat.Ino] = number
		w.mu.Unlock()
	}
	return newCopy(ctx, rp, file)
}

// isCopyUp reports whether a call is part of a copy-up, which opens the original and then creates the copy. Only it has a context with other
// credentials.
func isCopyUp(ctx context.Context) bool {
	return reflect.TypeOf(ctx) == reflect.TypeOf(auth.ContextWithCredentials(ctx, nil))
}

// copyFile is a new copy on the view's mount, because the overlay takes the file's mount from this descriptor. It exists only during one
// system call, so it is never saved.
type copyFile struct {
	vfsfd vfs.FileDescription
	vfs.FileDescriptionImpl
	inner *vfs.FileDescription
}

func newCopy(ctx context.Context, rp *vfs.ResolvingPath, file *vfs.FileDescription) (*vfs.FileDescription, error) {
	c, options := &copyFile{FileDescriptionImpl: file.Impl(), inner: file}, file.Options()
	if err := c.vfsfd.Init(c, file.StatusFlags(), rp.Credentials(), rp.Mount(), file.Dentry(), &options); err != nil {
		file.DecRef(ctx)
		return nil, err
	}
	return &c.vfsfd, nil
}

func (c *copyFile) Release(ctx context.Context) { c.inner.DecRef(ctx) }

func (w *view) GetXattrAt(ctx context.Context, rp *vfs.ResolvingPath, opts vfs.GetXattrOptions) (value string, err error) {
	if opts.Name, err = escape(opts.Name); err != nil {
		return "", err
	}
	return w.FilesystemImpl.GetXattrAt(ctx, rp, opts)
}

func (w *view) SetXattrAt(ctx context.Context, rp *vfs.ResolvingPath, opts vfs.SetXattrOptions) (err error) {
	if opts.Name, err = escape(opts.Name); err != nil {
		return err
	}
	return w.FilesystemImpl.SetXattrAt(ctx, rp, opts)
}

func (w *view) RemoveXattrAt(ctx context.Context, rp *vfs.ResolvingPath, name string) (err error) {
	if name, err = escape(name); err != nil {
		return err
	}
	return w.FilesystemImpl.RemoveXattrAt(ctx, rp, name)
}

func (w *view) ListXattrAt(ctx context.Context, rp *vfs.ResolvingPath, size uint64) ([]string, error) {
	names, err := w.FilesystemImpl.ListXattrAt(ctx, rp, size)
	return slices.DeleteFunc(names, func(name string) bool { return strings.HasPrefix(name, diskPrefix) }), err
}

func (*view) StateTypeName() string                            { return "cloister.nestedView" }
func (w *view) StateFields() []string                          { return saved.Fields(w) }
func (w *view) StateSave(to state.Sink)                        { saved.Save(w, to) }
func (w *view) StateLoad(_ stdcontext.Context, s state.Source) { saved.Load(w, s) }
