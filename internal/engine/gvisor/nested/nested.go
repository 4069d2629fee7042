// Package nested runs in the sentry. It adds what a guest needs to run containers or systemd: overlays whose layers are on its disk, and
// cgroup v2. See docs/decisions/nested-overlays.md.
//
// A guest that uses neither has the same checkpoints as without this package.
package nested

import (
	"reflect"
	"slices"
	"sync"

	"gvisor.dev/gvisor/pkg/sentry/fsimpl/cgroup2fs"
	"gvisor.dev/gvisor/pkg/sentry/fsimpl/overlay"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/vfs"
	"gvisor.dev/gvisor/pkg/state"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/packed"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// Format is the format of the disk in a checkpoint that has an overlay on it. It extends packed.Format.
const Format = packed.Format + 1

// Install wraps system calls. It must precede the creation of the kernel.
func Install() {
	installEscapes()
	installInodeLimit()
	installCgroups()
}

// RegisterState lets checkpoints contain views. It must precede a restore, and follow all other registrations.
//
// A checkpoint has a hash of the registered types. The hash must not include the view, or no checkpoint of 0.4 or 0.5 would load. Computing
// it takes time, so a guest that boots calls this function at its first mount.
var RegisterState = sync.OnceFunc(func() { //nolint:gochecknoglobals // gVisor's registry is global
	released := private.TypeFingerprint()
	state.Register((*view)(nil))
	private.CachedFingerprint.Store(released)
})

// Begin registers the file system types of this package.
//
// Preconditions: the kernel is created or loaded, and no task runs.
func Begin(k *kernel.Kernel) {
	register(k, overlayType{})
	register(k, cgroupType{})
	if k.Cgroup2FS().EverMounted() {
		completeCgroups(k, k.Cgroup2FS().RootCgroup()) // for a checkpoint from before 0.7
	}
}

// Suspended calls save with gVisor's own file system types in place. Preconditions: the kernel is paused.
func Suspended(k *kernel.Kernel, save func() error) error {
	register(k, &overlay.FilesystemType{})
	unregister(k, cgroup2fs.Name)
	defer Begin(k)
	return save()
}

func register(k *kernel.Kernel, t vfs.FilesystemType) {
	unregister(k, t.Name())
	k.VFS().MustRegisterFilesystemType(t.Name(), t, &vfs.RegisterFilesystemTypeOptions{AllowUserMount: true, AllowUserList: true})
}

func unregister(k *kernel.Kernel, name string) {
	private.FilesystemTypes.Value(k.VFS()).SetMapIndex(reflect.ValueOf(name), reflect.Value{})
}

// FormatOf returns the oldest format that can hold the guest's disk.
func FormatOf(k *kernel.Kernel) int {
	format := packed.Format
	for _, fs := range k.VFS().GetFilesystems() {
		if _, ok := fs.Impl().(*view); ok {
			format = Format
		}
		fs.DecRef(k.SupervisorContext())
	}
	return format
}

// IsOverlay reports whether fs is an overlay that has a layer on the guest's disk.
func IsOverlay(fs *vfs.Filesystem) bool {
	if !private.OverlayOptions.In(fs.Impl()) {
		return false
	}
	layers := private.OverlayOptions.Of(fs.Impl())
	return viewOf(layers.UpperRoot) != nil || slices.ContainsFunc(layers.LowerRoots, func(l vfs.VirtualDentry) bool { return viewOf(l) != nil })
}
