package dircache

import (
	"reflect"

	"gvisor.dev/gvisor/pkg/sentry/fsimpl/erofs"
	"gvisor.dev/gvisor/pkg/sentry/kernel"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/imageattr"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// evictImageDentries empties gVisor's own cache of the image's files. It has up to 1,000 dentries with their inodes, and every restore
// would decode them.
func evictImageDentries(k *kernel.Kernel) {
	ctx := k.SupervisorContext()
	for _, fs := range k.VFS().GetFilesystems() {
		if fs.FilesystemType().Name() == erofs.Name {
			private.EvictImageDentries(reflect.ValueOf(imageattr.Inner(fs)).UnsafePointer(), ctx)
		}
		fs.DecRef(ctx)
	}
}
