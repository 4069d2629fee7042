package nested

import (
	"bytes"
	"strings"
	"unsafe"

	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/errors/linuxerr"
	"gvisor.dev/gvisor/pkg/fspath"
	"gvisor.dev/gvisor/pkg/hostarch"
	"gvisor.dev/gvisor/pkg/sentry/arch"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/vfs"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/compat"
)

// The disk is an overlay itself, and reserves whiteouts and the attributes with guestPrefix. It stores a guest's whiteout as the character
// device 0:whiteoutMinor, and its attributes with diskPrefix. Saves, layers and images treat these as ordinary data.
const (
	whiteoutMinor = 1<<20 - 1
	guestPrefix   = "trusted.overlay."
	diskPrefix    = "trusted.overlay_" // has the same length
)

// escape returns the name of an attribute on the disk.
func escape(name string) (string, error) {
	if strings.HasPrefix(name, diskPrefix) {
		return "", linuxerr.EOPNOTSUPP
	}
	if rest, ok := strings.CutPrefix(name, guestPrefix); ok {
		return diskPrefix + rest, nil
	}
	return name, nil
}

// installEscapes lets programs write and read the layers of their overlays directly.
func installEscapes() {
	type args = arch.SyscallArguments
	compat.WrapNamed(escapeWhiteout(1), "mknod")
	compat.WrapNamed(escapeWhiteout(2), "mknodat") //nolint:mnd // the index of an argument
	const inStat, inStatx = unsafe.Offsetof(linux.Stat{}.Rdev), unsafe.Offsetof(linux.Statx{}.RdevMajor)
	device := uint64(linux.MakeDeviceID(0, whiteoutMinor))
	compat.WrapNamed(showWhiteout(1, inStat, device), "stat", "lstat", "fstat")
	compat.WrapNamed(showWhiteout(2, inStat, device), "fstatat", "newfstatat") //nolint:mnd // as above
	compat.WrapNamed(showWhiteout(4, inStatx, whiteoutMinor<<32), "statx")     //nolint:mnd // as above
	for variant, fileOf := range map[string]func(args) file{
		"":  func(a args) file { return file{linux.AT_FDCWD, a[0], true} },
		"l": func(a args) file { return file{linux.AT_FDCWD, a[0], false} },
		"f": func(a args) file { return file{dirfd: a[0].Int()} },
	} {
		compat.WrapNamed(escapeName(fileOf, getAttribute), variant+"getxattr")
		compat.WrapNamed(escapeName(fileOf, setAttribute), variant+"setxattr")
		compat.WrapNamed(escapeName(fileOf, removeAttribute), variant+"removexattr")
	}
	compat.WrapNamed(showNames, "listxattr", "llistxattr", "flistxattr")
}

// file is the target of a system call. Without a path, it is dirfd itself.
type file struct {
	dirfd  int32
	path   arch.SyscallArgument
	follow bool
}

// with calls use with the file's path.
func (f file) with(t *kernel.Task, use func(*kernel.Task, *vfs.PathOperation) error) (err error) {
	var name string
	if f.path.Value != 0 {
		if name, err = t.CopyInString(f.path.Pointer(), linux.PATH_MAX); err != nil {
			return err
		}
	}
	return f.withName(t, name, use)
}

func (f file) withName(t *kernel.Task, name string, use func(*kernel.Task, *vfs.PathOperation) error) error {
	start := compat.LookupStart(t, f.dirfd, name)
	if !start.Ok() {
		return linuxerr.EBADF
	}
	defer start.DecRef(t)
	root := t.FSContext().RootDirectory()
	defer root.DecRef(t)
	return use(t, &vfs.PathOperation{Root: root, Start: start, Path: fspath.Parse(name), FollowFinalSymlink: f.follow})
}

// escapeWhiteout repeats a mknod that the disk has refused. The argument at the given index is the mode, and the next one the device.
func escapeWhiteout(mode int) func(kernel.SyscallFn) kernel.SyscallFn {
	return func(call kernel.SyscallFn) kernel.SyscallFn {
		return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
			result, control, err := call(t, n, args)
			if !linuxerr.Equals(linuxerr.EPERM, err) || args[mode].ModeT()&linux.S_IFMT != linux.S_IFCHR || args[mode+1].Uint() != 0 {
				return result, control, err
			}
			args[mode+1].Value = uintptr(linux.MakeDeviceID(0, whiteoutMinor))
			return call(t, n, args)
		}
	}
}

// showWhiteout clears the device number in the result of a stat, if it is that of an escaped whiteout.
func showWhiteout(result int, offset uintptr, escaped uint64) func(kernel.SyscallFn) kernel.SyscallFn {
	return func(call kernel.SyscallFn) kernel.SyscallFn {
		return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
			value, control, err := call(t, n, args)
			if err != nil {
				return value, control, err
			}
			at, device := args[result].Pointer()+hostarch.Addr(offset), t.CopyScratchBuffer(int(unsafe.Sizeof(escaped)))
			if _, err = t.CopyInBytes(at, device); err == nil && hostarch.ByteOrder.Uint64(device) == escaped {
				clear(device)
				_, err = t.CopyOutBytes(at, device)
			}
			return value, control, err
		}
	}
}

type attributeCall func(t *kernel.Task, path *vfs.PathOperation, name string, args arch.SyscallArguments) (int, error)

// escapeName repeats a call that the disk has refused, with the escaped name.
func escapeName(fileOf func(arch.SyscallArguments) file, repeat attributeCall) func(kernel.SyscallFn) kernel.SyscallFn {
	return func(call kernel.SyscallFn) kernel.SyscallFn {
		return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
			result, control, err := call(t, n, args)
			if !linuxerr.Equals(linuxerr.EOPNOTSUPP, err) {
				return result, control, err
			}
			name, _ := t.CopyInString(args[1].Pointer(), linux.XATTR_NAME_MAX+1) // the call has read it
			rest, ok := strings.CutPrefix(name, guestPrefix)
			if !ok {
				return result, control, err
			}
			var size int
			err = fileOf(args).with(t, func(t *kernel.Task, path *vfs.PathOperation) (err error) {
				size, err = repeat(t, path, diskPrefix+rest, args)
				return err
			})
			return uintptr(size), nil, err //nolint:gosec // never negative
		}
	}
}

func getAttribute(t *kernel.Task, path *vfs.PathOperation, name string, args arch.SyscallArguments) (int, error) {
	size := uint64(args[3].SizeT())
	value, err := t.Kernel().VFS().GetXattrAt(t, t.Credentials(), path, &vfs.GetXattrOptions{Name: name, Size: size})
	if err != nil || size == 0 {
		return len(value), err
	}
	if uint64(len(value)) > size {
		return 0, linuxerr.ERANGE
	}
	return t.CopyOutBytes(args[2].Pointer(), []byte(value))
}

func setAttribute(t *kernel.Task, path *vfs.PathOperation, name string, args arch.SyscallArguments) (int, error) {
	value := make([]byte, min(args[3].SizeT(), linux.XATTR_SIZE_MAX))
	if _, err := t.CopyInBytes(args[2].Pointer(), value); err != nil {
		return 0, err
	}
	return 0, t.Kernel().VFS().SetXattrAt(t, t.Credentials(), path, &vfs.SetXattrOptions{Name: name, Value: string(value), Flags: args[4].Uint()})
}

func removeAttribute(t *kernel.Task, path *vfs.PathOperation, name string, _ arch.SyscallArguments) (int, error) {
	return 0, t.Kernel().VFS().RemoveXattrAt(t, t.Credentials(), path, name)
}

func showNames(call kernel.SyscallFn) kernel.SyscallFn {
	return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
		size, control, err := call(t, n, args)
		if err != nil || size == 0 || args[2].SizeT() == 0 {
			return size, control, err
		}
		names := make([]byte, size)
		if _, err = t.CopyInBytes(args[1].Pointer(), names); err == nil && bytes.Contains(names, []byte(diskPrefix)) {
			_, err = t.CopyOutBytes(args[1].Pointer(), bytes.ReplaceAll(names, []byte(diskPrefix), []byte(guestPrefix)))
		}
		return size, control, err
	}
}
