package nested

import (
	"sync/atomic"

	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/context"
	"gvisor.dev/gvisor/pkg/errors/linuxerr"
	"gvisor.dev/gvisor/pkg/sentry/arch"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/vfs"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/compat"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/packed"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// An escaped whiteout takes an inode. The overlay panics if it has removed or renamed a file and then cannot create the whiteout, so a
// whiteout may exceed the disk's limit. While the limit is exceeded, a deletion that only adds a whiteout fails before it starts.

// lent is the number of inodes by which whiteouts have raised the limit.
var lent atomic.Uint64 //nolint:gochecknoglobals // a sentry has one disk

func installInodeLimit() {
	compat.WrapNamed(rejectDeletion(func(a arch.SyscallArguments) file { return file{linux.AT_FDCWD, a[0], false} }), "unlink", "rmdir")
	compat.WrapNamed(rejectDeletion(func(a arch.SyscallArguments) file { return file{a[0].Int(), a[1], false} }), "unlinkat")
}

// inodes returns the limit of the disk's inodes, and their number.
func (w *view) inodes() (limit *uint64, used uint64) {
	upper, _ := packed.UpperOf(w.disk.Filesystem())
	fs := packed.Tmpfs(upper).Impl()
	return private.TmpfsMaxInodes.Of(fs), private.TmpfsInodesUsed.Of(fs).Load()
}

func (w *view) createWhiteout(ctx context.Context, rp *vfs.ResolvingPath, opts vfs.MknodOptions) error {
	const attempts = 1000 // other tasks can take the lent inode
	var err error
	for range attempts {
		if err = rp.VirtualFilesystem().MknodAt(ctx, rp.Credentials(), w.onDisk(rp), &opts); !linuxerr.Equals(linuxerr.ENOSPC, err) {
			break
		}
		limit, _ := w.inodes()
		atomic.AddUint64(limit, 1)
		lent.Add(1)
	}
	return err
}

func rejectDeletion(fileOf func(arch.SyscallArguments) file) func(kernel.SyscallFn) kernel.SyscallFn {
	return func(call kernel.SyscallFn) kernel.SyscallFn {
		return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
			if lent.Load() > 0 && linuxerr.Equals(linuxerr.ENOSPC, fileOf(args).with(t, checkDeletion)) {
				return 0, nil, linuxerr.ENOSPC
			}
			return call(t, n, args)
		}
	}
}

// checkDeletion returns ENOSPC if a file is in a lower layer, and the disk has no inode for its whiteout.
func checkDeletion(t *kernel.Task, path *vfs.PathOperation) error {
	target, err := t.Kernel().VFS().GetDentryAt(t, t.Credentials(), path, &vfs.GetDentryOptions{})
	if err != nil {
		return err
	}
	defer target.DecRef(t)
	fs := target.Mount().Filesystem()
	if !IsOverlay(fs) || private.OverlayCopiedUp.Of(target.Dentry().Impl()).Load() != 0 {
		return nil
	}
	if w := viewOf(private.OverlayOptions.Of(fs.Impl()).UpperRoot); w != nil {
		if limit, used := w.inodes(); used+lent.Load() >= atomic.LoadUint64(limit) {
			return linuxerr.ENOSPC
		}
	}
	return nil
}
