package nested

import (
	"fmt"
	"reflect"

	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/context"
	"gvisor.dev/gvisor/pkg/sentry/arch"
	"gvisor.dev/gvisor/pkg/sentry/fsimpl/cgroup2fs"
	"gvisor.dev/gvisor/pkg/sentry/fsimpl/kernfs"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/kernel/auth"
	"gvisor.dev/gvisor/pkg/sentry/vfs"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// gVisor's cgroup v2 lacks files that container engines need for their resource flags. Those that this file adds store a value, and limit
// nothing. They consist of gVisor's own types, because a new type would change the format of checkpoints.

// cgroupDir is the inode of a cgroup.
type cgroupDir interface {
	ForEachChild(visit func(string, kernfs.Inode))
	Inserter(name string, create func() kernfs.Inode) (kernfs.Inode, error)
	DevMinor() uint32
	UID() auth.KUID
	GID() auth.KGID
}

// cgroupFile is the inode of a cgroup's file.
type cgroupFile interface {
	kernfs.Inode
	InitWithIDs(ctx context.Context, uid auth.KUID, gid auth.KGID, major, minor uint32, ino uint64, data vfs.DynamicBytesSource, perm linux.FileMode)
}

// completeNewCgroup wraps a call that creates a directory.
func completeNewCgroup(dirOf func(arch.SyscallArguments) file) func(kernel.SyscallFn) kernel.SyscallFn {
	return func(call kernel.SyscallFn) kernel.SyscallFn {
		return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
			result, control, err := call(t, n, args)
			if err == nil && t.Kernel().Cgroup2FS().EverMounted() {
				_ = dirOf(args).with(t, completeCgroupAt) // it may be gone already
			}
			return result, control, err
		}
	}
}

func completeCgroupAt(t *kernel.Task, path *vfs.PathOperation) error {
	dir, err := t.Kernel().VFS().GetDentryAt(t, t.Credentials(), path, &vfs.GetDentryOptions{})
	if err != nil {
		return err
	}
	defer dir.DecRef(t)
	if group, ok := cgroup2fs.CgroupFromDentry(dir.Dentry()); ok {
		completeCgroups(t.Kernel(), group)
	}
	return nil
}

// completeCgroups adds the missing files to a cgroup and its descendants. It ignores inodes of other types.
func completeCgroups(k *kernel.Kernel, inode any) {
	dir, ok := inode.(cgroupDir)
	if !ok {
		return
	}
	add := func(name string, mode linux.FileMode, data vfs.DynamicBytesSource) {
		_, _ = dir.Inserter(name, func() kernfs.Inode { // fails if the file exists
			f, numbers := newOfType("cgroupInterfaceFile").(cgroupFile), k.Cgroup2FS().(interface{ NextIno() uint64 }) //nolint:errcheck // tested
			private.CgroupFileGroup.Value(f).Set(reflect.ValueOf(dir))
			f.InitWithIDs(k.SupervisorContext(), dir.UID(), dir.GID(), linux.UNNAMED_MAJOR, dir.DevMinor(), numbers.NextIno(), data, mode)
			return f
		})
	}
	const readOnly, writable, unlimited = 0o444, 0o644, 1<<63 - 1
	cpus := "0\n"
	if last := k.ApplicationCores() - 1; last > 0 {
		cpus = fmt.Sprintf("0-%d\n", last)
	}
	add("cpuset.cpus.effective", readOnly, &vfs.StaticData{Data: cpus})
	add("cpuset.mems.effective", readOnly, &vfs.StaticData{Data: "0\n"})
	if inode != k.Cgroup2FS().RootCgroup() {
		add("memory.min", writable, storedSize(0))
		add("memory.low", writable, storedSize(0))
		add("memory.swap.high", writable, storedSize(unlimited))
		add("memory.swap.max", writable, storedSize(unlimited))
	}
	dir.ForEachChild(func(_ string, child kernfs.Inode) { completeCgroups(k, child) })
}

// storedSize returns the content of a file such as memory.high, for a controller that no cgroup uses.
func storedSize(bytes int64) vfs.DynamicBytesSource {
	controller, content := newOfType("memory"), newOfType("memoryHigh")
	private.CgroupHighBytes.Of(controller).Store(bytes)
	private.CgroupHighController.Value(content).Set(reflect.ValueOf(controller))
	return content.(vfs.DynamicBytesSource) //nolint:errcheck // tested
}

// newOfType returns a pointer to a new value of an unexported type of cgroup2fs.
func newOfType(name string) any {
	return reflect.New(private.SavedTypes["pkg/sentry/fsimpl/cgroup2fs."+name]).Interface()
}
