package memwatch

import (
	"sync"

	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/errors/linuxerr"
	"gvisor.dev/gvisor/pkg/sentry/arch"
	"gvisor.dev/gvisor/pkg/sentry/kernel"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/compat"
)

// guardIPC limits the System V objects. They outlive their processes, so no kill frees them. Shared memory counts toward the limit of the
// tmpfs mounts. Messages and semaphores are in the sentry's heap, and count toward the allowance for files.
// So do the other objects that outlive a process, or that the choice of a victim does not count.
func (w *Watch) guardIPC() {
	heapFull := func(arch.SyscallArguments) bool { return w.objectsFull() }
	compat.WrapNamed(rejectIPCCreation(1, heapFull), "msgget")
	compat.WrapNamed(rejectIPCCreation(2, heapFull), "semget")
	compat.WrapNamed(w.rejectObjects, "msgsnd", "mount", "fsmount", "timer_create", "inotify_add_watch")
	compat.WrapNamed(rejectIPCCreation(2, func(args arch.SyscallArguments) bool {
		return args[1].Uint64() > uint64(w.tmpfs.resize(w.limit)) //nolint:gosec // not negative
	}), "shmget")
	compat.WrapNamed(w.countSegment, "shmget")
}

// rejectObjects fails a call with ENOSPC when the sentry has no memory for more objects.
func (w *Watch) rejectObjects(call kernel.SyscallFn) kernel.SyscallFn {
	return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
		if w.objectsFull() {
			return 0, nil, linuxerr.ENOSPC
		}
		return call(t, n, args)
	}
}

// objectsFull is like metadataFull, but also counts what the runtime uses beside its objects, such as the stack of each timer.
func (w *Watch) objectsFull() bool {
	return w.metadataFull() || heapRetained() > FileAllowance(w.limit) && w.groupShort(forkPart, false)
}

// countSegment runs one shmget at a time, and counts its segment before the next.
func (w *Watch) countSegment(call kernel.SyscallFn) kernel.SyscallFn {
	var mu sync.Mutex
	return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
		mu.Lock()
		defer mu.Unlock()
		id, control, err := call(t, n, args)
		w.tmpfs.addSegments(t)
		w.tmpfs.resize(w.limit)
		return id, control, err
	}
}

// rejectIPCCreation fails a call with ENOSPC if it would create an object while full reports true. It still finds existing objects. The
// first argument is the key, and the one at the given index holds the flags.
func rejectIPCCreation(flags int, full func(arch.SyscallArguments) bool) func(kernel.SyscallFn) kernel.SyscallFn {
	return func(call kernel.SyscallFn) kernel.SyscallFn {
		return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
			private := args[0].Int() == linux.IPC_PRIVATE
			if !private && args[flags].Value&linux.IPC_CREAT == 0 || !full(args) {
				return call(t, n, args)
			}
			if private {
				return 0, nil, linuxerr.ENOSPC
			}
			exclusive := args[flags].Value&linux.IPC_EXCL != 0
			args[flags].Value &^= linux.IPC_CREAT | linux.IPC_EXCL
			id, control, err := call(t, n, args)
			switch {
			case linuxerr.Equals(linuxerr.ENOENT, err):
				return 0, nil, linuxerr.ENOSPC
			case exclusive:
				return 0, nil, linuxerr.EEXIST
			}
			return id, control, err
		}
	}
}
