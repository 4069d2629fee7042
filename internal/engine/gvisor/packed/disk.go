package packed

import (
	"fmt"
	"sync"
	"sync/atomic"

	"gvisor.dev/gvisor/pkg/context"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/vfs"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// minInodes is the number of inodes from which a disk is packed.
const minInodes = 256

// Disk is the guest's disk. It is safe for concurrent use.
type Disk struct {
	kernel *kernel.Kernel
	report func(error)
	fs     atomic.Pointer[filesystem] // nil until the disk is first packed
	// mu is held during a save. The daemon may abandon one and start another.
	mu sync.Mutex
}

// Begin finds the records of a restored guest. report receives the errors that the guest sees only as EIO, and must not block.
//
// Preconditions: the kernel is created or loaded, and no task has run.
func Begin(k *kernel.Kernel, report func(error)) *Disk {
	d := &Disk{kernel: k, report: report}
	for _, one := range k.VFS().GetFilesystems() {
		if fs, ok := one.Impl().(*filesystem); ok {
			d.adopt(fs)
		}
		one.DecRef(k.SupervisorContext())
	}
	return d
}

func (d *Disk) adopt(fs *filesystem) {
	fs.report, fs.reported = d.report, map[recordID]bool{}
	d.fs.Store(fs)
}

// HeapBytes estimates how much the heap grows if all records are unpacked.
func (d *Disk) HeapBytes() int64 {
	if fs := d.fs.Load(); fs != nil {
		return fs.heapBytes.Load()
	}
	return 0
}

// Packed packs the idle files, and calls save before any task runs again.
func (d *Disk) Packed(save func() error) error {
	defer d.pause()()
	if err := d.pack(d.kernel.SupervisorContext()); err != nil {
		d.report(fmt.Errorf("files are saved one by one: %w", err))
	}
	return save()
}

// Unpacked is Packed for a save that must see each file.
func (d *Disk) Unpacked(save func() error) error {
	defer d.pause()()
	if fs := d.fs.Load(); fs != nil {
		if err := fs.locked(d.kernel.SupervisorContext(), fs.unpackAll); err != nil {
			return err
		}
	}
	return save()
}

func (d *Disk) pause() (resume func()) {
	d.mu.Lock()
	d.kernel.Pause()
	return func() {
		d.kernel.Unpause()
		d.mu.Unlock()
	}
}

func (d *Disk) pack(ctx context.Context) error {
	mounts := d.kernel.GlobalInit().Leader().GetMountNamespace()
	if mounts == nil {
		return nil // the guest is exiting
	}
	defer mounts.DecRef(ctx)
	root := mounts.Root(ctx)
	defer root.DecRef(ctx)
	upper, ok := UpperOf(root.Mount().Filesystem())
	if !ok || d.kernel.LandlockEnabled { // records have no Landlock rules
		return nil
	}
	if d.fs.Load() == nil {
		// The guest's first system call renumbers the inodes, and then sets their limit.
		if inner := Tmpfs(upper).Impl(); *private.TmpfsMaxInodes.Of(inner) == 0 || private.TmpfsInodesUsed.Of(inner).Load() < minInodes {
			return nil
		}
		fs, err := interpose(ctx, root.Mount().Filesystem(), upper)
		if err != nil {
			return err
		}
		d.adopt(fs)
	}
	dropListings(root.Dentry())
	fs := d.fs.Load()
	return fs.locked(ctx, func() error { fs.pack(); return nil })
}

// dropListings drops the listings that the overlay has cached at and below a directory.
func dropListings(top *vfs.Dentry) {
	for todo := []any{top.Impl()}; len(todo) > 0; todo = todo[1:] {
		*private.OverlayListing.Of(todo[0]) = nil
		for _, child := range private.OverlayChildren.Value(todo[0]).Seq2() {
			todo = append(todo, child.Interface())
		}
	}
}
