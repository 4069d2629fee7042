package memwatch

import (
	"cmp"
	"math"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"gvisor.dev/gvisor/pkg/atomicbitops"
	"gvisor.dev/gvisor/pkg/hostarch"
	"gvisor.dev/gvisor/pkg/sentry/arch"
	"gvisor.dev/gvisor/pkg/sentry/fsimpl/tmpfs"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/kernel/shm"
	"gvisor.dev/gvisor/pkg/sentry/vfs"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/compat"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// Each tmpfs mount has its own size, so several can fill the guest's memory, and killing a process frees none of it.
// All mounts together, and System V shared memory, therefore leave 1/commandPart of the memory for the agent and the next command.
const commandPart = 6

// tmpfsMounts enforces the common limit by lowering the size of each mount to what the others leave. gVisor then applies it to every way
// of writing: a call fails with ENOSPC, and a write through a mapping raises SIGBUS.
type tmpfsMounts struct {
	// crowded means that the mounts used more than half of their common limit at the last check.
	crowded atomic.Bool

	mu sync.Mutex
	// known holds no references of gVisor's, which a checkpoint would save. An unmounted file system uses no pages.
	known map[*vfs.Filesystem]tmpfsMount
	// segments has the IPC namespaces with System V shared memory, which counts with its whole size.
	segments map[*shm.Registry]struct{}
}

// tmpfsMount points into one of gVisor's file systems. All values are in pages.
type tmpfsMount struct {
	used *atomicbitops.Uint64
	max  *uint64
	// size is what it was mounted with.
	size uint64
}

// guardTmpfs wraps the system calls that let a file grow, so that the sizes are current even if the watch is late. The watch adjusts them
// while tasks write to mappings.
func (w *Watch) guardTmpfs() {
	compat.WrapNamed(w.resizeTmpfsFor(0, false), "write", "pwrite64", "writev", "pwritev", "pwritev2")
	compat.WrapNamed(w.resizeTmpfsFor(0, true), "sendfile", "fallocate")
	compat.WrapNamed(w.resizeTmpfsFor(2, true), "splice", "copy_file_range")
	compat.WrapNamed(w.resizeTmpfsFor(4, true), "mmap")
	compat.WrapNamed(w.resizeTmpfsAfter, "mount", "fsconfig", "fsmount")
	compat.WrapNamed(w.resizeTmpfsFor(-1, false), "statfs", "fstatfs")
}

// resizeTmpfsFor resizes the mounts before a call, if the argument at index fd names a file in one, or fd is negative. Frequent calls pass
// always as false, and then resize only while the mounts are crowded.
func (w *Watch) resizeTmpfsFor(fd int, always bool) func(kernel.SyscallFn) kernel.SyscallFn {
	return func(call kernel.SyscallFn) kernel.SyscallFn {
		return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
			if (always || w.tmpfs.crowded.Load()) && (fd < 0 || inTmpfsMount(t, args[fd].Int())) {
				w.tmpfs.resize(w.limit)
			}
			return call(t, n, args)
		}
	}
}

// resizeTmpfsAfter includes the mount that a call creates.
func (w *Watch) resizeTmpfsAfter(call kernel.SyscallFn) kernel.SyscallFn {
	return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
		defer w.tmpfs.discover(t, w.limit)
		return call(t, n, args)
	}
}

func inTmpfsMount(t *kernel.Task, fd int32) bool {
	file := t.GetFile(fd)
	if file == nil {
		return false
	}
	defer file.DecRef(t)
	return isTmpfsMount(t.Kernel(), file.Mount().Filesystem())
}

// discover updates the list of mounts and resizes them. memory is the guest's limit in bytes.
func (m *tmpfsMounts) discover(t *kernel.Task, memory int64) {
	defer m.resize(memory)
	m.mu.Lock()
	defer m.mu.Unlock()
	found := make(map[*vfs.Filesystem]tmpfsMount)
	for _, fs := range t.Kernel().VFS().GetFilesystems() {
		if isTmpfsMount(t.Kernel(), fs) {
			found[fs] = tmpfsMountOf(fs, memory)
		}
		fs.DecRef(t)
	}
	m.known = found
}

// addSegments includes the shared memory in the IPC namespaces of some tasks.
func (m *tmpfsMounts) addSegments(tasks ...*kernel.Task) {
	for _, t := range tasks {
		if ns := t.IPCNamespace(); ns != nil {
			m.mu.Lock()
			if m.segments == nil {
				m.segments = make(map[*shm.Registry]struct{})
			}
			m.segments[ns.ShmRegistry()] = struct{}{}
			m.mu.Unlock()
		}
	}
}

// tmpfsMountOf takes a mount's size from its options, because a checkpoint contains the lowered one.
func tmpfsMountOf(fs *vfs.Filesystem, memory int64) tmpfsMount {
	one := tmpfsMount{
		used: private.TmpfsPagesUsed.Of(fs.Impl()), max: private.TmpfsMaxPages.Of(fs.Impl()),
		size: uint64(memory) / 2 / hostarch.MinPageSize, //nolint:gosec // positive
	}
	if text, ok := vfs.GenericParseMountOptions(fs.Impl().MountOptions())["size"]; ok {
		kib, _ := strconv.ParseUint(strings.TrimSuffix(text, "k"), 10, 64) // 0 means no limit
		one.size = cmp.Or(kib/(hostarch.MinPageSize>>10), math.MaxInt64)
	}
	return one
}

// resize lets each mount grow by what is left of the common limit, and returns that in bytes.
func (m *tmpfsMounts) resize(memory int64) int64 {
	limit := uint64(memory-memory/commandPart) / hostarch.MinPageSize //nolint:gosec // positive
	m.mu.Lock()
	defer m.mu.Unlock()
	var total uint64
	for _, one := range m.known {
		total += one.used.Load()
	}
	for r := range m.segments {
		pages := r.ShmInfo().ShmTot
		if total += pages; pages == 0 {
			delete(m.segments, r)
		}
	}
	left := limit - min(total, limit)
	for _, one := range m.known {
		used := one.used.Load()
		atomic.StoreUint64(one.max, max(used, min(one.size, used+left)))
	}
	m.crowded.Store(total > limit/2)
	return int64(left * hostarch.MinPageSize) //nolint:gosec // less than memory
}

// isTmpfsMount reports whether fs is a tmpfs in the guest's memory. Memfds and shared anonymous mappings do not count, because
// they end with their processes.
func isTmpfsMount(k *kernel.Kernel, fs *vfs.Filesystem) bool {
	return tmpfs.MemoryFileOf(fs) == k.MemoryFile() && fs != k.ShmMount().Filesystem()
}
