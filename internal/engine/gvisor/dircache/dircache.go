// Package dircache runs in the sentry and speeds up path lookups on the guest's disk.
//
// gVisor's overlay drops a dentry with its last reference, so each system call looks up every component in both layers. The cache holds
// references to the directories of recent paths. It never answers a lookup itself, so a stale entry costs only time.
package dircache

import (
	"hash/maphash"
	"strings"
	"sync"
	"sync/atomic"

	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/context"
	"gvisor.dev/gvisor/pkg/errors/linuxerr"
	"gvisor.dev/gvisor/pkg/fspath"
	"gvisor.dev/gvisor/pkg/sentry/arch"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/vfs"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/compat"
)

// CallSuspend is the control call of Directories.Suspend.
const CallSuspend = "Directories.Suspend"

const (
	slots = 512
	// maxPath is the longest path in bytes whose directory is cached. It limits the ancestors that an entry retains.
	maxPath = 256
	// missing is set in the key of a directory that did not exist.
	missing = 1
)

// Directories is a direct-mapped cache. It is safe for concurrent use.
type Directories struct {
	// Kernel must be set before the first control call.
	Kernel *kernel.Kernel

	isDisk func(*vfs.Filesystem) bool
	disk   atomic.Pointer[vfs.Filesystem]
	seed   maphash.Seed
	keys   [slots]atomic.Uint64

	// mu precedes gVisor's file system locks.
	mu        sync.Mutex
	held      [slots]*vfs.Dentry
	suspended bool
}

// Install wraps system calls. It must precede the creation of the kernel. isDisk recognizes the guest's root file system.
func Install(isDisk func(*vfs.Filesystem) bool) *Directories {
	d := &Directories{isDisk: isDisk, seed: maphash.MakeSeed()}
	compat.WrapNamed(after(func(t *kernel.Task, args arch.SyscallArguments, ok bool) { d.visit(t, linux.AT_FDCWD, args[0], ok) }),
		"open", "stat", "lstat", "access", "readlink", "mkdir", "unlink")
	compat.WrapNamed(after(func(t *kernel.Task, args arch.SyscallArguments, ok bool) { d.visit(t, args[0].Int(), args[1], ok) }),
		"openat", "fstatat", "newfstatat", "statx", "faccessat", "faccessat2", "readlinkat", "mkdirat")
	compat.WrapNamed(after(func(t *kernel.Task, _ arch.SyscallArguments, ok bool) { d.dropDeleted(t, ok) }), "rmdir", "rename", "renameat", "renameat2")
	compat.WrapNamed(after(func(t *kernel.Task, args arch.SyscallArguments, ok bool) {
		d.dropDeleted(t, ok && args[2].Int()&linux.AT_REMOVEDIR != 0)
	}), "unlinkat")
	return d
}

func after(f func(t *kernel.Task, args arch.SyscallArguments, succeeded bool)) func(kernel.SyscallFn) kernel.SyscallFn {
	return func(call kernel.SyscallFn) kernel.SyscallFn {
		return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
			result, control, err := call(t, n, args)
			f(t, args, err == nil)
			return result, control, err
		}
	}
}

// visit caches the directory of a path that a system call has used.
func (d *Directories) visit(t *kernel.Task, dirfd int32, name arch.SyscallArgument, succeeded bool) {
	path, err := t.CopyInString(name.Pointer(), maxPath)
	end := strings.LastIndexByte(path, '/')
	if err != nil || end <= 0 {
		return
	}
	start := compat.LookupStart(t, dirfd, path)
	if !start.Ok() {
		return
	}
	defer start.DecRef(t)
	key := (maphash.String(d.seed, path[:end]) ^ maphash.Comparable(d.seed, start.Dentry())) &^ missing
	if known := d.keys[slotOf(key)].Load(); known == key || known == key|missing && !succeeded || !d.onDisk(start) {
		return
	}
	root := t.FSContext().RootDirectory()
	defer root.DecRef(t)
	lookup := &vfs.PathOperation{Root: root, Start: start, Path: fspath.Parse(path[:end+1]), FollowFinalSymlink: true, ResolveFlags: linux.RESOLVE_NO_XDEV}
	dir, err := t.Kernel().VFS().GetDentryAt(t, t.Credentials(), lookup, &vfs.GetDentryOptions{CheckSearchable: true})
	if err == nil {
		defer dir.DecRef(t)
	} else if !linuxerr.Equals(linuxerr.EXDEV, err) {
		key |= missing
	}
	d.store(t, key, dir.Dentry())
}

func slotOf(key uint64) int { return int(key >> 1 % slots) }

// onDisk excludes the file systems that the guest can unmount, and those whose lookups reach a server.
func (d *Directories) onDisk(dir vfs.VirtualDentry) bool {
	fs := dir.Mount().Filesystem()
	if d.disk.Load() == nil && d.isDisk(fs) {
		d.disk.Store(fs)
	}
	return d.disk.Load() == fs
}

// store replaces an entry. dir may be nil.
func (d *Directories) store(t *kernel.Task, key uint64, dir *vfs.Dentry) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.suspended || dir != nil && dir.IsDead() {
		return
	}
	if dir != nil {
		dir.IncRef()
	}
	i := slotOf(key)
	d.drop(t, i)
	d.held[i] = dir
	d.keys[i].Store(key)
}

// drop requires mu.
func (d *Directories) drop(ctx context.Context, i int) {
	if d.held[i] != nil {
		d.held[i].DecRef(ctx)
	}
	d.held[i] = nil
	d.keys[i].Store(0)
}

// dropDeleted releases deleted directories. Until then, they would keep their inodes, and inotify would not report their deletion.
func (d *Directories) dropDeleted(t *kernel.Task, possible bool) {
	if !possible {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	for i, dir := range &d.held {
		if dir != nil && dir.IsDead() {
			d.drop(t, i)
		}
	}
}

// Suspend empties the cache, and disables or enables it. A checkpoint would count the cache's references, and the restored guest could
// never release them.
func (d *Directories) Suspend(suspend *bool, released *int) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.suspended = *suspend
	for i, dir := range &d.held {
		if dir != nil {
			d.drop(d.Kernel.SupervisorContext(), i)
			*released++
		}
	}
	if *suspend {
		evictImageDentries(d.Kernel)
	}
	return nil
}
