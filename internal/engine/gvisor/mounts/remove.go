package mounts

import (
	"path"

	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/context"
	"gvisor.dev/gvisor/pkg/fspath"
	"gvisor.dev/gvisor/pkg/hostarch"
	"gvisor.dev/gvisor/pkg/sentry/arch"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/vfs"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/compat"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// The mount server keeps a file open by the name under which the sentry first found it, while the sentry caches any of the file's names.
// Once that name is removed, the server rejects new links and extended attributes, and NFS replaces the name with a .nfs file that blocks
// rmdir. The sentry also batches its closes, with the same effect on NFS. Each removal therefore releases those descriptors.

// installRemovals wraps the system calls that remove or replace a name.
func installRemovals() {
	const cwd = -1
	wrap := func(dirArg, pathArg int, names ...string) {
		compat.WrapNamed(func(call kernel.SyscallFn) kernel.SyscallFn {
			return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
				if !inUse.Load() {
					return call(t, n, args)
				}
				dirfd := int32(linux.AT_FDCWD)
				if dirArg != cwd {
					dirfd = args[dirArg].Int()
				}
				if dir, name := servedParent(t, dirfd, args[pathArg].Pointer()); dir.Ok() {
					defer dir.DecRef(t)
					defer releaseNames(t, dir.Mount().Filesystem(), dentry{dir.Dentry().Impl()}.linkedChild(name))
				}
				return call(t, n, args)
			}
		}, names...)
	}
	wrap(cwd, 0, "unlink")
	wrap(0, 1, "unlinkat")
	wrap(cwd, 1, "rename")
	wrap(2, 3, "renameat", "renameat2")
}

// servedParent returns a reference to the directory of a path, and the last name. It returns no directory outside the host's directories.
func servedParent(t *kernel.Task, dirfd int32, at hostarch.Addr) (dir vfs.VirtualDentry, name string) {
	text, err := t.CopyInString(at, linux.PATH_MAX)
	if err != nil {
		return dir, ""
	}
	parent, name := path.Split(text)
	if dir = compat.LookupStart(t, dirfd, text); dir.Ok() && parent != "" {
		root, start := t.FSContext().RootDirectory(), dir
		defer root.DecRef(t)
		defer start.DecRef(t)
		lookup := &vfs.PathOperation{Root: root, Start: start, Path: fspath.Parse(parent), FollowFinalSymlink: true}
		dir, _ = t.Kernel().VFS().GetDentryAt(t, t.Credentials(), lookup, &vfs.GetDentryOptions{}) // the system call reports the error
	}
	if dir.Ok() && (mountedAt(dir.Mount().Filesystem()) == "" || !private.GoferChildren.In(dir.Dentry().Impl())) {
		dir.DecRef(t)
		return vfs.VirtualDentry{}, ""
	}
	return dir, name
}

// linkedChild returns the inode of a cached child that has further hard links, or nil. A lookup would cost each removal two more requests.
func (d dentry) linkedChild(name string) any {
	child, ok := d.child(name)
	if !ok {
		return nil
	}
	inode := child.inode()
	if private.GoferLinks.Of(inode).Load() < 2 || private.GoferMode.Of(inode).Load()&linux.S_IFMT == linux.S_IFDIR {
		return nil
	}
	return inode
}

// releaseNames evicts the names of an inode, which may be nil, as soon as they are unused. It then sends the pending closes.
func releaseNames(ctx context.Context, fs *vfs.Filesystem, inode any) {
	if inode != nil {
		for _, d := range findDentries(fs, func(d dentry) bool { return d.inode() == inode }) {
			d.public().MarkEvictable()
			d.public().OnZeroWatches(ctx) // rechecks the caching, and needs no reference
		}
	}
	_ = (*private.GoferClient.Of(fs.Impl())).FlushCloses(ctx) // the next request reports a broken connection
}
