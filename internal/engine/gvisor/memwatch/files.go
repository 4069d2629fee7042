package memwatch

import (
	"fmt"
	"os"

	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/errors/linuxerr"
	"gvisor.dev/gvisor/pkg/fspath"
	"gvisor.dev/gvisor/pkg/sentry/arch"
	"gvisor.dev/gvisor/pkg/sentry/fsimpl/overlay"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/kernel/auth"
	"gvisor.dev/gvisor/pkg/sentry/vfs"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/compat"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/packed"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// The contents of a guest's files are on disk, but their names and inodes are in the sentry's heap, and killing a process does
// not free them. They therefore have an allowance of their own, on top of the guest's memory, and a limit that keeps them within it.

const (
	// filesPerMiB is how many inodes a guest's disk holds for each MiB of the guest's memory.
	filesPerMiB = 640
	// bytesPerFile is the heap allowed for each. Measured for empty files: 1.2 KiB.
	bytesPerFile = 3 << 10
	// metadataPart of the cgroup's spare memory may be heap beyond that allowance before new metadata is rejected.
	metadataPart = 4
)

// MaxFiles returns the inode limit of a guest's disk, for a memory limit in bytes.
func MaxFiles(memory int64) int64 { return max(memory>>20, 1) * filesPerMiB }

// FileAllowance returns how many bytes of the sentry's heap do not count against such a guest.
func FileAllowance(memory int64) int64 { return MaxFiles(memory) * bytesPerFile }

// prepareDisk numbers the inodes of the guest's disk, and limits them. gVisor has no option for a limit, and checkpoints of earlier
// versions have none. A disk that is already above the limit keeps its files.
//
// Preconditions: no task is in a system call.
func (w *Watch) prepareDisk(t *kernel.Task) {
	for _, fs := range t.Kernel().VFS().GetFilesystems() {
		if upper, ok := packed.UpperOf(fs); ok {
			if err := w.Disk.Begin(t, fs); err != nil {
				fmt.Fprintln(os.Stderr, "sentry: number the files:", err) // they retain gVisor's numbers
			}
			if err := limitInodes(t, upper, uint64(MaxFiles(w.limit))); err != nil { //nolint:gosec // positive
				fmt.Fprintln(os.Stderr, "sentry: limit the number of files:", err) // rejectMetadata still applies
			}
		}
		fs.DecRef(t)
	}
}

// IsDisk reports whether fs is the guest's root file system.
func IsDisk(fs *vfs.Filesystem) bool {
	_, ok := packed.UpperOf(fs)
	return ok
}

func limitInodes(t *kernel.Task, upper vfs.VirtualDentry, most uint64) error {
	fs := packed.Tmpfs(upper).Impl()
	limit, used := private.TmpfsMaxInodes.Of(fs), private.TmpfsInodesUsed.Of(fs)
	if *limit == 0 {
		// The overlay panics if it cannot create a whiteout. All whiteouts share one inode that is never freed, so create it now.
		files, root := t.Kernel().VFS(), auth.NewRootCredentials(t.Kernel().RootUserNamespace())
		path := &vfs.PathOperation{Root: upper, Start: upper, Path: fspath.Parse(".cloister-whiteout")}
		if err := overlay.CreateWhiteout(t, files, root, path); err != nil {
			return fmt.Errorf("create a whiteout: %w", err)
		}
		if err := files.UnlinkAt(t, root, path); err != nil {
			return fmt.Errorf("remove the whiteout: %w", err)
		}
	}
	*limit = max(most, used.Load())
	return nil
}

// GuardMetadata wraps the system calls that add metadata. Hard links, extended attributes, long names and the guest's own tmpfs
// mounts use the heap without counting toward the inode limit.
func (w *Watch) GuardMetadata() {
	compat.WrapNamed(w.rejectMetadata, "link", "linkat", "symlink", "symlinkat", "mkdir", "mkdirat", "mknod", "mknodat",
		"rename", "renameat", "renameat2", "creat", "setxattr", "lsetxattr", "fsetxattr")
	compat.WrapNamed(w.rejectCreation(1), "open", "mq_open")
	compat.WrapNamed(w.rejectCreation(2), "openat")
}

// rejectMetadata fails a call with ENOSPC when the allowance is used up.
func (w *Watch) rejectMetadata(call kernel.SyscallFn) kernel.SyscallFn {
	return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
		if w.metadataFull() {
			return 0, nil, linuxerr.ENOSPC
		}
		return call(t, n, args)
	}
}

// rejectCreation does the same for an open that would create a file. The argument at the given index holds the flags.
func (w *Watch) rejectCreation(flags int) func(kernel.SyscallFn) kernel.SyscallFn {
	return func(call kernel.SyscallFn) kernel.SyscallFn {
		return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
			if args[flags].Value&linux.O_CREAT == 0 || !w.metadataFull() {
				return call(t, n, args)
			}
			if args[flags].Value&linux.O_EXCL != 0 {
				return 0, nil, linuxerr.ENOSPC
			}
			args[flags].Value &^= linux.O_CREAT
			fd, control, err := call(t, n, args)
			if linuxerr.Equals(linuxerr.ENOENT, err) {
				err = linuxerr.ENOSPC
			}
			return fd, control, err
		}
	}
}

// metadataFull reports whether the sentry's live heap has used up the allowance. Packed files count, because the guest can unpack them all.
func (w *Watch) metadataFull() bool {
	const overheadPart = 16 // of the allowance, for what the Go runtime needs beside the objects
	allowance := FileAllowance(w.limit)
	limit := allowance - allowance/overheadPart + w.group.spare(w.limit)/metadataPart - w.Records.HeapBytes()
	if heapObjects() < limit {
		return false
	}
	w.Heap.release(false)
	return heapObjects() >= limit
}
