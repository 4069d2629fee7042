package dircache

import (
	"reflect"
	"unsafe"

	"gvisor.dev/gvisor/pkg/context"
	"gvisor.dev/gvisor/pkg/sentry/fsimpl/erofs"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
)

//go:linkname evictAll gvisor.dev/gvisor/pkg/sentry/fsimpl/erofs.(*filesystem).evictAllCachedDentries
func evictAll(fs unsafe.Pointer, ctx context.Context) //nolint:revive // the receiver comes first

// evictImageDentries empties gVisor's own cache of the image's files. It has up to 1,000 dentries with their inodes, and every restore
// would decode them.
func evictImageDentries(k *kernel.Kernel) {
	ctx := k.SupervisorContext()
	for _, fs := range k.VFS().GetFilesystems() {
		if fs.FilesystemType().Name() == erofs.Name {
			evictAll(reflect.ValueOf(fs.Impl()).UnsafePointer(), ctx)
		}
		fs.DecRef(ctx)
	}
}
