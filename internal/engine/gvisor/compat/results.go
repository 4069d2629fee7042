package compat

import (
	"math"

	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/errors/linuxerr"
	"gvisor.dev/gvisor/pkg/marshal/primitive"
	"gvisor.dev/gvisor/pkg/sentry/arch"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
)

// completeStatx marks the size of a file in /proc or /sys as valid. GLib fails if it is not.
func completeStatx(call kernel.SyscallFn) kernel.SyscallFn {
	const sizes = linux.STATX_SIZE | linux.STATX_BLOCKS
	return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
		result, control, err := call(t, n, args)
		if err != nil || args[3].Uint()&sizes == 0 {
			return result, control, err
		}
		var mask uint32
		if _, err = primitive.CopyUint32In(t, args[4].Pointer(), &mask); err == nil && mask&sizes == 0 {
			_, err = primitive.CopyUint32Out(t, args[4].Pointer(), mask|sizes)
		}
		return result, control, err
	}
}

// unknownPeer wraps getsockopt. For a socket that has no peer credentials, Linux returns invalid IDs, and not an error.
func unknownPeer(call kernel.SyscallFn) kernel.SyscallFn {
	return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
		result, control, err := call(t, n, args)
		if args[1].Int() != linux.SOL_SOCKET || args[2].Int() != linux.SO_PEERCRED || !linuxerr.Equals(linuxerr.EINVAL, err) {
			return result, control, err
		}
		nobody := linux.ControlMessageCredentials{UID: math.MaxUint32, GID: math.MaxUint32}
		const size = 12 // of struct ucred
		var room int32
		if _, bad := primitive.CopyInt32In(t, args[4].Pointer(), &room); bad != nil || room < size {
			return result, control, err
		}
		if _, err = nobody.CopyOut(t, args[3].Pointer()); err == nil {
			_, err = primitive.CopyInt32Out(t, args[4].Pointer(), size)
		}
		return 0, control, err
	}
}
