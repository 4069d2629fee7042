package mounts

import (
	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/context"
	"gvisor.dev/gvisor/pkg/errors/linuxerr"
	"gvisor.dev/gvisor/pkg/sentry/arch"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/kernel/auth"
	"gvisor.dev/gvisor/pkg/sentry/vfs"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/compat"
)

// gVisor's sync covers only the files in its cache, which can lose data that the application believes is durable. The sentry therefore asks
// the mount server to flush the file system, in the same way as for locks.

const (
	flushFile lockOp = "flush"    // from sentries of types.FirstGVisor, whose fsync drops errors
	flushAll  lockOp = "flushall" // the whole file system

	// flushed is the response for success. It is an error code, because the sentry would cache a successful response.
	flushed = unix.EALREADY
)

// flushOnHost executes a flush request in the mount server.
func flushOnHost(fd int, op lockOp) error {
	flush := unix.Fsync
	if op == flushAll {
		var st unix.Statfs_t
		if unix.Fstatfs(fd, &st) == nil && st.Flags&unix.ST_RDONLY != 0 {
			return flushed // nothing to flush on a read-only mount
		}
		flush = unix.Syncfs
	}
	if err := flush(fd); err != nil {
		return err
	}
	return flushed
}

// requestFlush asks the mount server to flush a file or its file system.
func requestFlush(ctx context.Context, at vfs.VirtualDentry, op lockOp) error {
	root := auth.NewRootCredentials(auth.CredentialsFromContext(ctx).UserNamespace.Root())
	_, err := at.Mount().Filesystem().VirtualFilesystem().GetXattrAt(ctx, root, &vfs.PathOperation{Root: at, Start: at},
		&vfs.GetXattrOptions{Name: lockRequest{op: op}.String(), Size: linux.XATTR_SIZE_MAX})
	if linuxerr.Equals(linuxerr.EALREADY, err) || linuxerr.Equals(linuxerr.ENODATA, err) { // ENODATA: the directory exists only in the sentry
		return nil
	}
	return err
}

// installFlushes makes sync and syncfs cover all of the guest's writes to mounts.
func installFlushes() {
	after := func(name string, more func(*kernel.Task, arch.SyscallArguments) error) {
		compat.WrapNamed(func(call kernel.SyscallFn) kernel.SyscallFn {
			return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
				result, control, err := call(t, n, args)
				if err == nil && inUse.Load() {
					err = more(t, args)
				}
				return result, control, err
			}
		}, name)
	}
	after("sync", func(t *kernel.Task, _ arch.SyscallArguments) error {
		for _, fs := range t.Kernel().VFS().GetFilesystems() {
			_ = flushServed(t, fs) // sync has no errors
			fs.DecRef(t)
		}
		return nil
	})
	after("syncfs", func(t *kernel.Task, args arch.SyscallArguments) error {
		file := t.GetFile(args[0].Int())
		if file == nil {
			return linuxerr.EBADF
		}
		defer file.DecRef(t)
		return flushServed(t, file.Mount().Filesystem())
	})
}

// flushServed flushes a file system if it is a mount of a host directory, even if the guest has moved it.
func flushServed(ctx context.Context, fs *vfs.Filesystem) error {
	if mountedAt(fs) == "" {
		return nil
	}
	top := rootOf(fs).public()
	mount := fs.VirtualFilesystem().NewDisconnectedMount(fs, top, &vfs.MountOptions{})
	defer mount.DecRef(ctx)
	return requestFlush(ctx, vfs.MakeVirtualDentry(mount, top), flushAll)
}
