package mounts

import (
	stdcontext "context"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/context"
	"gvisor.dev/gvisor/pkg/errors/linuxerr"
	"gvisor.dev/gvisor/pkg/sentry/arch"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/kernel/auth"
	"gvisor.dev/gvisor/pkg/sentry/vfs"
	"gvisor.dev/gvisor/pkg/state"
	"gvisor.dev/gvisor/pkg/usermem"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/compat"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// gVisor reports success for fsync even if the host's flush fails, and its sync covers only the files in its cache. Both can lose data that
// the application believes is durable. The sentry therefore asks the mount server for the flushes that it cannot do itself, in the same way
// as for locks.

const (
	flushFile lockOp = "flush"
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
	state.Register((*flushedFile)(nil))
	state.Register((*mappedFile)(nil))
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

// flushedFile wraps an open file or directory in a mount, so that the host's flush errors reach the guest.
type flushedFile struct {
	vfs.FileDescriptionImpl // gVisor's

	file *vfs.FileDescription // whose implementation this is
}

// checkFlushes wraps a file in flushedFile if it is a host file.
func checkFlushes(file *vfs.FileDescription) {
	if private.GoferRegularFile.In(file.Impl()) || private.GoferDirectory.In(file.Impl()) {
		*private.FileImpl.Of(file) = &flushedFile{FileDescriptionImpl: file.Impl(), file: file}
	}
}

// Locks returns the locks of the wrapped implementation.
func (f *flushedFile) Locks() *vfs.FileLocks {
	return f.FileDescriptionImpl.(interface{ Locks() *vfs.FileLocks }).Locks() //nolint:errcheck // both kinds have them
}

// Sync implements vfs.FileDescriptionImpl.
func (f *flushedFile) Sync(ctx context.Context, opts vfs.SyncOptions) error {
	f.protectMappings()
	if done, err := f.flushWritten(ctx, opts); done {
		return err
	}
	if err := f.FileDescriptionImpl.Sync(ctx, opts); err != nil {
		return err
	}
	return requestFlush(ctx, f.file.VirtualDentry(), flushFile)
}

// flushWritten flushes the sentry's writable host descriptor directly, if there is one and the sentry caches no pages of the file.
func (f *flushedFile) flushWritten(ctx context.Context, opts vfs.SyncOptions) (done bool, err error) {
	node := private.GoferInode.Get(f.file.Dentry().Impl())
	mu := private.GoferHandleMu.Of(node)
	mu.RLock()
	defer mu.RUnlock()
	written := int(private.GoferWriteFD.Of(node).Load())
	if written < 0 || private.GoferReadFD.Of(node).Load() >= 0 && private.GoferMmapFD.Of(node).Load() < 0 {
		return false, nil
	}
	ctx.UninterruptibleSleepStart()
	defer ctx.UninterruptibleSleepFinish()
	if opts.DataOnly {
		return true, unix.Fdatasync(written)
	}
	return true, unix.Fsync(written)
}

// Write implements vfs.FileDescriptionImpl.
func (f *flushedFile) Write(ctx context.Context, src usermem.IOSequence, opts vfs.WriteOptions) (int64, error) {
	n, err := f.FileDescriptionImpl.Write(ctx, src, opts)
	return f.wrote(ctx, n, err)
}

// PWrite implements vfs.FileDescriptionImpl.
func (f *flushedFile) PWrite(ctx context.Context, src usermem.IOSequence, offset int64, opts vfs.WriteOptions) (int64, error) {
	n, err := f.FileDescriptionImpl.PWrite(ctx, src, offset, opts)
	return f.wrote(ctx, n, err)
}

// wrote fails a synchronous write if its flush has failed. Linux reports that error once per open file, and gVisor discards it, so the
// server flushes through its own descriptor.
func (f *flushedFile) wrote(ctx context.Context, n int64, err error) (int64, error) {
	if n == 0 || f.file.StatusFlags()&(linux.O_SYNC|linux.O_DSYNC) == 0 {
		return n, err
	}
	if err := requestFlush(ctx, f.file.VirtualDentry(), flushFile); err != nil {
		return 0, err
	}
	return n, err
}

// StateTypeName implements state.Type.
func (*flushedFile) StateTypeName() string { return "cloister.flushedFile" }

// StateFields implements state.Type.
func (*flushedFile) StateFields() []string { return []string{"impl", "file"} }

// StateSave implements state.SaverLoader.
func (f *flushedFile) StateSave(to state.Sink) {
	to.Save(0, &f.FileDescriptionImpl)
	to.Save(1, &f.file)
}

// StateLoad implements state.SaverLoader.
func (f *flushedFile) StateLoad(_ stdcontext.Context, from state.Source) {
	from.Load(0, &f.FileDescriptionImpl)
	from.Load(1, &f.file)
}
