package inodes

import (
	"strconv"
	"strings"

	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/fspath"
	"gvisor.dev/gvisor/pkg/sentry/arch"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/kernel/auth"
	"gvisor.dev/gvisor/pkg/sentry/vfs"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/compat"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// target is the file that a system call changes. Without a path, it is dirfd itself.
type target struct {
	dirfd  int32
	path   arch.SyscallArgument
	follow bool
}

// Install wraps the system calls that make the overlay copy a file, and those that report attributes. It must precede the creation of the kernel.
func (d *Disk) Install() {
	type args = arch.SyscallArguments
	d.installStat()
	compat.WrapNamed(d.afterOpen, "open", "openat", "openat2", "creat")
	d.wrap(func(a args) target { return target{dirfd: a[0].Int()} }, "fchmod", "fchown", "fsetxattr", "fremovexattr")
	d.wrap(func(a args) target { return target{linux.AT_FDCWD, a[0], true} }, "chmod", "chown", "truncate", "utime", "utimes", "setxattr", "removexattr")
	d.wrap(func(a args) target { return target{linux.AT_FDCWD, a[0], false} }, "lchown", "link", "rename", "lsetxattr", "lremovexattr")
	d.wrap(func(a args) target { return target{a[0].Int(), a[1], true} }, "fchmodat", "futimesat")
	d.wrap(func(a args) target { return target{a[0].Int(), a[1], false} }, "renameat", "renameat2")
	d.wrap(func(a args) target { return target{a[0].Int(), a[1], a[3].Int()&linux.AT_SYMLINK_NOFOLLOW == 0} }, "utimensat", "fchmodat2")
	d.wrap(func(a args) target { return target{a[0].Int(), a[1], a[4].Int()&linux.AT_SYMLINK_NOFOLLOW == 0} }, "fchownat")
	d.wrap(func(a args) target { return target{a[0].Int(), a[1], a[4].Int()&linux.AT_SYMLINK_FOLLOW != 0} }, "linkat")
}

func (d *Disk) afterOpen(call kernel.SyscallFn) kernel.SyscallFn {
	return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
		fd, control, err := call(t, n, args)
		if err != nil {
			return fd, control, err
		}
		if file := t.GetFile(int32(fd)); file != nil { //nolint:gosec // a descriptor
			d.retain(t, file.VirtualDentry())
			file.DecRef(t)
		}
		return fd, control, nil
	}
}

// wrap references the target of the named calls while they run.
func (d *Disk) wrap(targetOf func(arch.SyscallArguments) target, names ...string) {
	compat.WrapNamed(func(call kernel.SyscallFn) kernel.SyscallFn {
		return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (_ uintptr, _ *kernel.SyscallControl, err error) {
			what := targetOf(args)
			updateDeleted(t, what.dirfd)
			if file := d.find(t, what); file.Ok() {
				defer file.DecRef(t)
				defer updateLinks(file)
				defer d.retain(t, file)
				defer func() {
					if err == nil && strings.Contains(t.SyscallTable().LookupName(n), "chown") {
						dropCapability(t, file)
					}
				}()
			}
			return call(t, n, args)
		}
	}, names...)
}

// dropCapability follows a chown. The overlay skips one that does not change the owner of a lower file, but Linux drops the capability then too.
func dropCapability(t *kernel.Task, file vfs.VirtualDentry) {
	if dentry := file.Dentry().Impl(); !private.OverlayCopiedUp.In(dentry) || private.OverlayCopiedUp.Of(dentry).Load() != 0 || isDirectory(dentry) {
		return
	}
	v, root, path := t.Kernel().VFS(), auth.NewRootCredentials(t.Kernel().RootUserNamespace()), &vfs.PathOperation{Root: file, Start: file}
	if _, err := v.GetXattrAt(t, root, path, &vfs.GetXattrOptions{Name: linux.XATTR_SECURITY_CAPABILITY}); err == nil {
		_ = v.RemoveXattrAt(t, root, path, linux.XATTR_SECURITY_CAPABILITY) // fails if the disk is full
	}
}

// find returns a reference to a target, or the zero value. It stays on the disk, because a lookup in a volume reaches a server.
func (d *Disk) find(t *kernel.Task, what target) (file vfs.VirtualDentry) {
	var path string
	if what.path.Value != 0 {
		path, _ = t.CopyInString(what.path.Pointer(), linux.PATH_MAX) // the call reports the error
	}
	if number, ok := strings.CutPrefix(path, "/proc/self/fd/"); ok && what.follow { // as in the C library's lchmod
		if fd, err := strconv.ParseInt(number, 10, 32); err == nil {
			what.dirfd, path = int32(fd), ""
		}
	}
	start := compat.LookupStart(t, what.dirfd, path)
	if path == "" || !start.Ok() {
		return start
	}
	defer start.DecRef(t)
	if !d.stores(start.Mount().Filesystem()) {
		return file
	}
	root := t.FSContext().RootDirectory()
	defer root.DecRef(t)
	lookup := &vfs.PathOperation{Root: root, Start: start, Path: fspath.Parse(path), FollowFinalSymlink: what.follow, ResolveFlags: linux.RESOLVE_NO_XDEV}
	file, _ = t.Kernel().VFS().GetDentryAt(t, t.Credentials(), lookup, &vfs.GetDentryOptions{}) // as above
	return file
}
