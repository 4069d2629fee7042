package nested

import (
	"path"
	"slices"

	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/context"
	"gvisor.dev/gvisor/pkg/errors/linuxerr"
	"gvisor.dev/gvisor/pkg/hostarch"
	"gvisor.dev/gvisor/pkg/marshal/primitive"
	"gvisor.dev/gvisor/pkg/sentry/arch"
	"gvisor.dev/gvisor/pkg/sentry/fsimpl/cgroup2fs"
	"gvisor.dev/gvisor/pkg/sentry/fsimpl/sys"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/kernel/auth"
	"gvisor.dev/gvisor/pkg/sentry/vfs"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/compat"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// A guest boots with the controllers of cgroup v1 and nothing mounted, which existing start commands expect. It switches to v2 on demand.

const cgroupRoot = "/sys/fs/cgroup"

func installCgroups() {
	// Container engines ask for the version with statfs. So do other programs, after which a script may still want to mount v1.
	compat.WrapNamed(mountBefore(cgroupRoot, "dockerd", "containerd", "buildkitd", "podman", "runc", "crun"), "statfs")
	compat.WrapNamed(mountBefore("/etc/init.d/docker"), "execve") // would mount v1
	compat.WrapNamed(acceptDeviceFilters, "bpf")
	compat.WrapNamed(completeNewCgroup(func(a arch.SyscallArguments) file { return file{linux.AT_FDCWD, a[0], false} }), "mkdir")
	compat.WrapNamed(completeNewCgroup(func(a arch.SyscallArguments) file { return file{a[0].Int(), a[1], false} }), "mkdirat")
}

// cgroupType is gVisor's cgroup v2. It takes over the controllers that the guest has not mounted as v1.
type cgroupType struct{ cgroup2fs.FilesystemType }

func (c cgroupType) GetFilesystem(ctx context.Context, v *vfs.VirtualFilesystem, creds *auth.Credentials, source string, opts vfs.GetFilesystemOptions) (*vfs.Filesystem, *vfs.Dentry, error) {
	fs, root, err := c.FilesystemType.GetFilesystem(ctx, v, creds, source, opts)
	if err != nil {
		return nil, nil, err
	}
	k := kernel.KernelFromContext(ctx)
	completeCgroups(k, k.Cgroup2FS().RootCgroup())
	mu, hierarchies := private.CgroupMountsMu.Locker(k), private.CgroupMounts.Of(k)
	mu.Lock()
	defer mu.Unlock()
	for name, m := range *hierarchies {
		m.Mount.DecRef(ctx)
		m.Root.DecRef(ctx)
		m.Fs.DecRef(ctx)
		delete(*hierarchies, name)
	}
	return fs, root, nil
}

// mountBefore mounts cgroup v2 before a call whose first argument is the given path, in any process or only in the named ones.
func mountBefore(trigger string, programs ...string) func(kernel.SyscallFn) kernel.SyscallFn {
	return func(call kernel.SyscallFn) kernel.SyscallFn {
		return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
			name, _ := t.CopyInString(args[0].Pointer(), len(trigger)+len("/\x00")) // a longer one does not match
			if path.Clean(name) == trigger && (len(programs) == 0 || slices.Contains(programs, t.Name())) {
				_ = file{dirfd: linux.AT_FDCWD}.withName(t, cgroupRoot, mountCgroups) // the caller then finds no cgroups
			}
			return call(t, n, args)
		}
	}
}

// mountCgroups does nothing if the directory has a mount, or if the task is in a container.
func mountCgroups(t *kernel.Task, at *vfs.PathOperation) error {
	if !t.HasRootCapability(linux.CAP_SYS_ADMIN) || t.PIDNamespace() != t.Kernel().RootPIDNamespace() {
		return linuxerr.EPERM
	}
	dir, err := t.Kernel().VFS().GetDentryAt(t, t.Credentials(), at, &vfs.GetDentryOptions{})
	if err != nil {
		return err
	}
	defer dir.DecRef(t)
	if dir.Mount().Filesystem().FilesystemType().Name() == sys.Name {
		_, err = t.Kernel().VFS().MountAt(t, t.Credentials(), cgroup2fs.Name, at, cgroup2fs.Name, &vfs.MountOptions{})
	}
	return err
}

// acceptDeviceFilters wraps bpf for runc on cgroup v2. gVisor accepts device filters, and ignores them. But runc first loads a trivial
// packet filter to see whether programs can be attached, and it fails on any error but EPERM when it opens an earlier filter.
func acceptDeviceFilters(call kernel.SyscallFn) kernel.SyscallFn {
	const openByID, packetFilter, probeLength = 13, 8, 2
	return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
		if args[0].Int() == openByID {
			return 0, nil, linuxerr.EPERM
		}
		var head [8]byte // the program's type and length
		if _, err := t.CopyInBytes(args[1].Pointer(), head[:]); err == nil && args[0].Int() == linux.BPF_PROG_LOAD &&
			hostarch.ByteOrder.Uint32(head[:]) == packetFilter && hostarch.ByteOrder.Uint32(head[4:]) == probeLength {
			setType := func(kind uint32) { _, _ = primitive.CopyUint32Out(t, args[1].Pointer(), kind) } // otherwise the call fails
			setType(uint32(linux.BPF_PROG_TYPE_CGROUP_DEVICE))
			defer setType(packetFilter)
		}
		return call(t, n, args)
	}
}
