package mounts

import (
	stdcontext "context"
	"errors"
	"fmt"
	"sync/atomic"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/context"
	"gvisor.dev/gvisor/pkg/errors/linuxerr"
	"gvisor.dev/gvisor/pkg/fspath"
	"gvisor.dev/gvisor/pkg/hostarch"
	"gvisor.dev/gvisor/pkg/sentry/arch"
	"gvisor.dev/gvisor/pkg/sentry/fsimpl/gofer"
	"gvisor.dev/gvisor/pkg/sentry/fsimpl/lock"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/kernel/auth"
	"gvisor.dev/gvisor/pkg/sentry/vfs"
	"gvisor.dev/gvisor/pkg/state"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/compat"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// inUse is set once the guest has a mount. Until then, the wrappers call gVisor's system calls unchanged.
//
//nolint:gochecknoglobals // a sentry has one guest
var inUse atomic.Bool

// Install makes the sentry wrap files in mounts in volumeFile, and those in shared mounts also in sharedFile.
// Call it before the kernel is created.
func Install() {
	state.Register((*sharedFile)(nil))
	state.Register((*loadHook)(nil))
	state.Register((*volumeFile)(nil))
	state.Register((*mappedFile)(nil))
	installFlushes()
	installRemovals()
	installWatches()
	opening := func(read func(arch.SyscallArguments) openCall) func(kernel.SyscallFn) kernel.SyscallFn {
		return func(call kernel.SyscallFn) kernel.SyscallFn {
			return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
				if !inUse.Load() {
					return call(t, n, args)
				}
				fd, err := read(args).open(t)
				return uintptr(fd), nil, err //nolint:gosec // a descriptor
			}
		}
	}
	compat.WrapNamed(opening(func(a arch.SyscallArguments) openCall {
		return openCall{linux.AT_FDCWD, a[0].Pointer(), a[1].Uint(), a[2].ModeT()}
	}), "open")
	compat.WrapNamed(opening(func(a arch.SyscallArguments) openCall {
		return openCall{linux.AT_FDCWD, a[0].Pointer(), linux.O_WRONLY | linux.O_CREAT | linux.O_TRUNC, a[1].ModeT()}
	}), "creat")
	compat.WrapNamed(opening(func(a arch.SyscallArguments) openCall {
		return openCall{a[0].Int(), a[1].Pointer(), a[2].Uint(), a[3].ModeT()}
	}), "openat")
}

// openCall contains the arguments of a call that opens a file.
type openCall struct {
	dir   int32
	path  hostarch.Addr
	flags uint32
	mode  uint
}

// open reimplements gVisor's openat. The file must be wrapped before it gets a descriptor, because other threads can use it from then on.
func (o openCall) open(t *kernel.Task) (int32, error) {
	text, err := t.CopyInString(o.path, linux.PATH_MAX)
	if err != nil {
		return 0, err
	}
	path := fspath.Parse(text)
	root := t.FSContext().RootDirectory()
	defer root.DecRef(t)
	start, err := o.start(t, path, root)
	if err != nil {
		return 0, err
	}
	defer start.DecRef(t)
	at := &vfs.PathOperation{Root: root, Start: start, Path: path, FollowFinalSymlink: o.flags&linux.O_NOFOLLOW == 0}
	const modes = linux.PermissionsMask | linux.S_ISUID | linux.S_ISGID | linux.S_ISVTX
	file, err := t.Kernel().VFS().OpenAt(t, t.Credentials(), at, &vfs.OpenOptions{
		Flags: o.flags | linux.O_LARGEFILE, Mode: linux.FileMode(o.mode & modes &^ t.FSContext().Umask()), //nolint:gosec // permissions
	})
	if err != nil {
		return 0, err
	}
	defer file.DecRef(t)
	trackMappings(file)
	share(t.Kernel(), file)
	if f, is := file.Impl().(*sharedFile); is {
		f.refresh(t)
	}
	return t.NewFDFrom(0, file, kernel.FDFlags{CloseOnExec: o.flags&linux.O_CLOEXEC != 0})
}

// start returns the directory that a path is relative to. The caller releases the reference.
func (o openCall) start(t *kernel.Task, path fspath.Path, root vfs.VirtualDentry) (vfs.VirtualDentry, error) {
	switch {
	case path.Absolute:
		root.IncRef()
		return root, nil
	case !path.HasComponents():
		return vfs.VirtualDentry{}, linuxerr.ENOENT
	case o.dir == linux.AT_FDCWD:
		return t.FSContext().WorkingDirectory(), nil
	}
	dir := t.GetFile(o.dir)
	if dir == nil {
		return vfs.VirtualDentry{}, linuxerr.EBADF
	}
	defer dir.DecRef(t)
	at := dir.VirtualDentry()
	at.IncRef()
	return at, nil
}

// reshare applies the current sharing modes to the file systems of a restored guest, and returns the open files in shared mounts.
func reshare(ctx context.Context, k *kernel.Kernel, shared map[string]bool) (files []*sharedFile) {
	for _, fs := range k.VFS().GetFilesystems() {
		if now, ours := shared[mountedAt(fs)]; ours && now != isShared(fs) {
			mode := gofer.InteropModeExclusive
			if now {
				mode = gofer.InteropModeShared
			}
			*private.GoferInterop.Of(fs.Impl()) = mode
		}
		fs.DecRef(ctx)
	}
	for _, t := range k.TaskSet().Root.Tasks() {
		if table := t.FDTable(); table != nil {
			table.ForEach(ctx, func(_ int32, file *vfs.FileDescription, _ kernel.FDFlags) bool {
				if _, done := file.Impl().(*sharedFile); !done {
					share(k, file)
				}
				if f, now := file.Impl().(*sharedFile); now {
					files = append(files, f)
				}
				return true
			})
		}
	}
	return files
}

// share wraps a file in sharedFile if it is in a shared mount.
func share(k *kernel.Kernel, file *vfs.FileDescription) {
	fs := file.Mount().Filesystem()
	if fs.FilesystemType().Name() != gofer.Name || !isShared(fs) {
		return
	}
	if _, ok := file.Impl().(interface{ Locks() *vfs.FileLocks }); !ok {
		return
	}
	*private.FileImpl.Of(file) = &sharedFile{FileDescriptionImpl: file.Impl(), file: file, root: auth.NewRootCredentials(k.RootUserNamespace())}
}

// isShared reports whether others may change the files.
func isShared(fs *vfs.Filesystem) bool {
	return *private.GoferInterop.Of(fs.Impl()) == gofer.InteropModeShared
}

// mountedAt returns the path at which a host directory was first mounted, or "" for any other file system.
func mountedAt(fs *vfs.Filesystem) string {
	if fs.FilesystemType().Name() != gofer.Name {
		return ""
	}
	return private.GoferOptions.Of(fs.Impl()).UniqueID.Path
}

// StateTypeName implements state.Type.
func (*sharedFile) StateTypeName() string { return "cloister.sharedFile" }

// StateFields implements state.Type.
func (*sharedFile) StateFields() []string { return []string{"impl", "file", "root"} }

// StateSave implements state.SaverLoader.
func (f *sharedFile) StateSave(to state.Sink) {
	to.Save(0, &f.FileDescriptionImpl)
	to.Save(1, &f.file)
	to.Save(2, &f.root) //nolint:mnd // the index in StateFields
}

// StateLoad implements state.SaverLoader.
func (f *sharedFile) StateLoad(_ stdcontext.Context, from state.Source) {
	from.Load(0, &f.FileDescriptionImpl)
	from.Load(1, &f.file)
	from.Load(2, &f.root) //nolint:mnd // as above
	reopened = append(reopened, f)
}

// reopened collects the open files in shared mounts while a checkpoint loads. Begin consumes it.
//
//nolint:gochecknoglobals // a sentry has one guest
var reopened []*sharedFile

// LostLock is the prefix of Begin's errors. The daemon matches it, so it must not change.
const LostLock = "lock lost: "

// Begin must be called before the guest runs. shared maps each mount path to whether others may change its files, which may differ from the
// checkpoint. Begin restores the guest's watches and locks. Its error names a file that another sandbox may have locked in the meantime.
func Begin(k *kernel.Kernel, shared map[string]bool) error {
	k.AddStateToCheckpoint(loadHookKey, &loadHook{k})
	inUse.Store(len(shared) > 0)
	files := reopened
	reopened = nil
	wereShared := len(files) // no other sandbox could lock the remaining files
	ctx := k.SupervisorContext()
	if len(shared) > 0 && k.GlobalInit() != nil { // the guest was restored
		files = append(files, reshare(ctx, k, shared)...)
		restoreWatches(k)
	}
	for i, f := range files {
		taken, err := f.relock(ctx)
		problem := "is locked by another sandbox now"
		if err == nil && taken && i < wereShared && !f.file.Dentry().IsDead() {
			err = f.request(ctx, lockRequest{op: checkReclaim})
			problem = "was not locked all the time since the guest was saved, and the directory has changed meanwhile"
		}
		if err != nil {
			name, _ := k.VFS().PathnameInFilesystem(ctx, f.file.VirtualDentry()) // empty on error
			return fmt.Errorf("%s%s, which the guest had locked in the shared directory mounted at %s, %s", LostLock, name, mountedAt(f.file.Mount().Filesystem()), problem)
		}
	}
	return nil
}

// relock reacquires on the host the locks that a restored guest holds on a file, and reports whether there were any.
func (f *sharedFile) relock(ctx context.Context) (taken bool, err error) {
	guestLocks.Lock()
	defer guestLocks.Unlock()
	l := f.locks()
	if _, done := guestLocks.held[l]; done {
		return false, nil
	}
	var errs []error
	if kind := wholeFile(ctx, l); kind != unix.F_UNLCK {
		guestLocks.held[l] = struct{}{}
		errs = append(errs, f.request(ctx, lockRequest{op: lockFile, kind: kind}))
	}
	for _, p := range lockedParts(ctx, l, lock.LockRange{End: lock.LockEOF}) {
		guestLocks.held[l] = struct{}{}
		errs = append(errs, f.request(ctx, p))
	}
	return len(errs) > 0, errors.Join(errs...)
}
