package inodes

import (
	"unsafe"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/fspath"
	"gvisor.dev/gvisor/pkg/hostarch"
	"gvisor.dev/gvisor/pkg/marshal/primitive"
	"gvisor.dev/gvisor/pkg/sentry/arch"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/vfs"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/compat"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/filedata"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// smallBlocks is the size up to which stat does not subtract a file's holes. That spares most files a second lookup.
const smallBlocks = 64 << 10 / unix.S_BLKSIZE

// installStat wraps the system calls that report attributes.
func (d *Disk) installStat() {
	type args = arch.SyscallArguments
	const inStat, inStatx = hostarch.Addr(unsafe.Offsetof(linux.Stat{}.Blocks)), hostarch.Addr(unsafe.Offsetof(linux.Statx{}.Blocks))
	// A symbolic link is small, so its target is never looked up by mistake.
	d.wrapStat(func(a args) (target, hostarch.Addr) { return target{dirfd: a[0].Int()}, a[1].Pointer() + inStat }, "fstat")
	d.wrapStat(func(a args) (target, hostarch.Addr) {
		return target{linux.AT_FDCWD, a[0], true}, a[1].Pointer() + inStat
	}, "stat", "lstat")
	d.wrapStat(func(a args) (target, hostarch.Addr) { return target{a[0].Int(), a[1], true}, a[2].Pointer() + inStat }, "fstatat", "newfstatat")
	d.wrapStat(func(a args) (target, hostarch.Addr) { return target{a[0].Int(), a[1], true}, a[4].Pointer() + inStatx }, "statx")
	compat.WrapNamed(d.afterList, "getdents64")
}

// wrapStat corrects the number of blocks, which gVisor derives from the size. parse returns the file and the address of that number.
func (d *Disk) wrapStat(parse func(arch.SyscallArguments) (target, hostarch.Addr), names ...string) {
	compat.WrapNamed(func(call kernel.SyscallFn) kernel.SyscallFn {
		return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
			what, blocks := parse(args)
			updateDeleted(t, what.dirfd)
			result, control, err := call(t, n, args)
			if err == nil {
				err = d.countBlocks(t, what, blocks)
			}
			return result, control, err
		}
	}, names...)
}

func (d *Disk) countBlocks(t *kernel.Task, what target, at hostarch.Addr) error {
	reported := t.CopyScratchBuffer(int(unsafe.Sizeof(uint64(0))))
	if _, err := t.CopyInBytes(at, reported); err != nil || hostarch.ByteOrder.Uint64(reported) <= smallBlocks {
		return err
	}
	file := d.find(t, what)
	if !file.Ok() {
		return nil
	}
	defer file.DecRef(t)
	blocks, ok := filedata.Blocks(file.Dentry())
	if !ok {
		return nil
	}
	_, err := primitive.CopyUint64Out(t, at, blocks)
	return err
}

// afterList gives the subdirectories in a listing the numbers that stat reports. The overlay lists those of its layers.
func (d *Disk) afterList(call kernel.SyscallFn) kernel.SyscallFn {
	const maxListing = 64 << 10
	return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
		dir := t.GetFile(args[0].Int())
		if dir == nil {
			return call(t, n, args)
		}
		defer dir.DecRef(t)
		if !d.stores(dir.Mount().Filesystem()) {
			return call(t, n, args)
		}
		if args[2].Int() > maxListing {
			args[2].Value = maxListing
		}
		size, control, err := call(t, n, args)
		if err != nil || size == 0 {
			return size, control, err
		}
		listing := make([]byte, size)
		if _, err = t.CopyInBytes(args[1].Pointer(), listing); err == nil && renumberListing(t, dir.VirtualDentry(), listing) {
			_, err = t.CopyOutBytes(args[1].Pointer(), listing)
		}
		return size, control, err
	}
}

// renumberListing reports whether it has changed the listing, which is untrusted.
func renumberListing(t *kernel.Task, dir vfs.VirtualDentry, listing []byte) (changed bool) {
	const lengthAt, typeAt, nameAt = 16, 18, 19 // in struct linux_dirent64
	var length int
	for ; len(listing) > nameAt; listing = listing[length:] {
		if length = int(hostarch.ByteOrder.Uint16(listing[lengthAt:])); length <= nameAt || length > len(listing) {
			break
		}
		if listing[typeAt] != linux.DT_DIR {
			continue
		}
		name := unix.ByteSliceToString(listing[nameAt:length])
		if name == "." || name == ".." {
			continue
		}
		lookup := &vfs.PathOperation{Root: dir, Start: dir, Path: fspath.Parse(name), ResolveFlags: linux.RESOLVE_NO_XDEV}
		child, err := t.Kernel().VFS().GetDentryAt(t, t.Credentials(), lookup, &vfs.GetDentryOptions{})
		if err != nil {
			continue // a mount point, or stat fails too
		}
		if child.Mount() == dir.Mount() {
			hostarch.ByteOrder.PutUint64(listing, private.OverlayIno.Of(child.Dentry().Impl()).Load())
			changed = true
		}
		child.DecRef(t)
	}
	return changed
}
