package compat

import (
	"path"
	"strings"

	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/errors/linuxerr"
	"gvisor.dev/gvisor/pkg/fspath"
	"gvisor.dev/gvisor/pkg/sentry/arch"
	"gvisor.dev/gvisor/pkg/sentry/fsimpl/gofer"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/vfs"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// creation is what a system call creates. mode is 0 if it creates nothing.
type creation struct {
	dirfd int32
	path  arch.SyscallArgument
	mode  uint
}

func installUmask() {
	type args = arch.SyscallArguments
	ifCreates := func(flags, mode uint) uint { return mode * min(flags&linux.O_CREAT, 1) }
	WrapNamed(skipUmask(func(_ *kernel.Task, a args) creation { return creation{linux.AT_FDCWD, a[0], a[1].ModeT()} }), "creat", "mkdir", "mknod")
	WrapNamed(skipUmask(func(_ *kernel.Task, a args) creation { return creation{a[0].Int(), a[1], a[2].ModeT()} }), "mkdirat", "mknodat")
	WrapNamed(skipUmask(func(_ *kernel.Task, a args) creation {
		return creation{linux.AT_FDCWD, a[0], ifCreates(a[1].ModeT(), a[2].ModeT())}
	}), "open")
	WrapNamed(skipUmask(func(_ *kernel.Task, a args) creation {
		return creation{a[0].Int(), a[1], ifCreates(a[2].ModeT(), a[3].ModeT())}
	}), "openat")
	WrapNamed(skipUmask(func(t *kernel.Task, a args) creation {
		var how linux.OpenHow
		if _, err := how.CopyIn(t, a[2].Pointer()); err != nil || how.Resolve&linux.RESOLVE_IN_ROOT != 0 {
			return creation{}
		}
		return creation{a[0].Int(), a[1], uint(how.Mode)}
	}), "openat2")
}

// skipUmask runs a call without the umask if a default ACL takes its place, as on Linux. gVisor applies both.
func skipUmask(creates func(*kernel.Task, arch.SyscallArguments) creation) func(kernel.SyscallFn) kernel.SyscallFn {
	return func(call kernel.SyscallFn) kernel.SyscallFn {
		return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
			shared := t.FSContext()
			if c := creates(t, args); c.mode == 0 || c.mode&shared.Umask() == 0 || !c.inheritsACL(t) {
				return call(t, n, args)
			}
			own := shared.Fork() // the other threads still need the umask
			own.SwapUmask(0)
			private.TaskFSContext.Of(t).Store(own)
			defer func() {
				t.WithMuLocked(func(t *kernel.Task) { private.TaskFSContext.Of(t).Store(shared) })
				own.DecRef(t)
			}()
			return call(t, n, args)
		}
	}
}

// inheritsACL reports whether the path is a new name in a directory with a default ACL. The lookup stays in the mount where it starts,
// because one in a volume reaches a server.
func (c creation) inheritsACL(t *kernel.Task) bool {
	name, _ := t.CopyInString(c.path.Pointer(), linux.PATH_MAX) // the call reports the error
	start := LookupStart(t, c.dirfd, name)
	if !start.Ok() {
		return false
	}
	defer start.DecRef(t)
	if start.Mount().Filesystem().FilesystemType().Name() == gofer.Name {
		return false
	}
	root := t.FSContext().RootDirectory()
	defer root.DecRef(t)
	parent, _ := path.Split(strings.TrimRight(name, "/"))
	lookup := vfs.PathOperation{Root: root, Start: start, Path: fspath.Parse(parent + "."), FollowFinalSymlink: true, ResolveFlags: linux.RESOLVE_NO_XDEV}
	if acl, _ := t.Kernel().VFS().GetPosixACLAt(t, t.Credentials(), &lookup, vfs.DefaultACL); acl == nil {
		return false
	}
	lookup.Path, lookup.FollowFinalSymlink = fspath.Parse(name), false // a dangling link creates its target, elsewhere
	_, err := t.Kernel().VFS().StatAt(t, t.Credentials(), &lookup, &vfs.StatOptions{})
	return linuxerr.Equals(linuxerr.ENOENT, err)
}
