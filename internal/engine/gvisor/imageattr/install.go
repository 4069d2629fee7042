package imageattr

import (
	"reflect"

	"gvisor.dev/gvisor/pkg/context"
	"gvisor.dev/gvisor/pkg/sentry/fsimpl/erofs"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/kernel/auth"
	"gvisor.dev/gvisor/pkg/sentry/vfs"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// Begin extends the image of a restored guest, or the one that a booting guest is about to mount.
//
// Preconditions: the kernel is created or loaded, and no task has run.
func Begin(k *kernel.Kernel) {
	if k.GlobalInit() != nil {
		eachImage(k, extend)
		return
	}
	registered := private.RegisteredType.Of(private.FilesystemTypes.Value(k.VFS()).MapIndex(reflect.ValueOf(erofs.Name)).Interface())
	*registered = &firstMount{*registered, registered}
}

// firstMount is the type of the first EROFS mount, which is the root's. It then puts gVisor's type back.
type firstMount struct {
	vfs.FilesystemType
	registered *vfs.FilesystemType
}

func (m *firstMount) GetFilesystem(ctx context.Context, v *vfs.VirtualFilesystem, creds *auth.Credentials, source string, opts vfs.GetFilesystemOptions) (*vfs.Filesystem, *vfs.Dentry, error) {
	*m.registered = m.FilesystemType
	fs, root, err := m.FilesystemType.GetFilesystem(ctx, v, creds, source, opts)
	if err == nil {
		extend(fs)
	}
	return fs, root, err
}

// Suspended calls save with gVisor's own file system in place. Preconditions: the kernel is paused.
func Suspended(k *kernel.Kernel, save func() error) error {
	eachImage(k, func(fs *vfs.Filesystem) { *private.FilesystemImpl.Of(fs) = Inner(fs) })
	defer eachImage(k, extend)
	return save()
}

// Inner returns gVisor's implementation of a file system.
func Inner(fs *vfs.Filesystem) vfs.FilesystemImpl {
	if extended, ok := fs.Impl().(*filesystem); ok {
		return extended.erofsImpl
	}
	return fs.Impl()
}

func extend(fs *vfs.Filesystem) {
	if inner, ok := Inner(fs).(erofsImpl); ok {
		*private.FilesystemImpl.Of(fs) = &filesystem{inner}
	}
}

func eachImage(k *kernel.Kernel, visit func(*vfs.Filesystem)) {
	for _, fs := range k.VFS().GetFilesystems() {
		if fs.FilesystemType().Name() == erofs.Name {
			visit(fs)
		}
		fs.DecRef(k.SupervisorContext())
	}
}
