// Package rlimit runs in the sentry. It makes system calls fail at two limits of a process: RLIMIT_DATA, which gVisor applies only to brk,
// and the number of threads at which gVisor would kill the process. It also lets a process set the limits that gVisor ignores. It has no state.
package rlimit

import (
	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/errors/linuxerr"
	"gvisor.dev/gvisor/pkg/hostarch"
	"gvisor.dev/gvisor/pkg/sentry/arch"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/limits"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/compat"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// maxThreads is below systrap's 4,095 tasks per address space. The rest is for concurrent calls and for the children of vfork.
const maxThreads = 4000

// Install wraps system calls. It must precede the creation of the kernel.
func Install() {
	compat.WrapNamed(limitThreads, "clone", "clone3")
	compat.WrapNamed(limitData(mapGrowth), "mmap")
	compat.WrapNamed(limitData(protectGrowth), "mprotect")
	compat.WrapNamed(limitData(remapGrowth), "mremap")
	compat.WrapNamed(limitBreak, "brk")
	compat.WrapNamed(rejectNegativePID, "prlimit64")
	for _, ignored := range []limits.LimitType{limits.Locks, limits.SignalsPending, limits.Nice, limits.Rttime} {
		private.SettableLimits[ignored] = struct{}{}
	}
}

func rejectNegativePID(call kernel.SyscallFn) kernel.SyscallFn {
	return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
		if args[0].Int() < 0 {
			return 0, nil, linuxerr.ESRCH
		}
		return call(t, n, args)
	}
}

func limitThreads(call kernel.SyscallFn) kernel.SyscallFn {
	return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
		if t.ThreadGroup().Count() < maxThreads {
			return call(t, n, args)
		}
		flags := args[0].Uint64()
		if t.SyscallTable().LookupName(n) == "clone3" {
			flags = compat.Clone3Flags(t, args[0].Value)
		}
		if flags&linux.CLONE_THREAD != 0 {
			return 0, nil, linuxerr.EAGAIN
		}
		return call(t, n, args)
	}
}

// dataLeft returns by how many bytes the private, writable mappings of a process may grow.
func dataLeft(t *kernel.Task) uint64 {
	limit := t.ThreadGroup().Limits().Get(limits.Data)
	if limit.Cur == 0 { // Linux then applies the hard limit, for Valgrind
		limit.Cur = limit.Max
	}
	if limit.Cur == limits.Infinity {
		return limits.Infinity
	}
	return limit.Cur - min(limit.Cur, t.MemoryManager().VirtualDataSize())
}

// limitData fails a call that adds too much data. growth is slow, so it runs only if one of the call's lengths exceeds what is left.
func limitData(growth func(*kernel.Task, arch.SyscallArguments) uint64) func(kernel.SyscallFn) kernel.SyscallFn {
	return func(call kernel.SyscallFn) kernel.SyscallFn {
		return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
			if left := dataLeft(t); max(args[1].Uint64(), args[2].Uint64()) > left && growth(t, args) > left {
				return 0, nil, linuxerr.ENOMEM
			}
			return call(t, n, args)
		}
	}
}

func mapGrowth(t *kernel.Task, args arch.SyscallArguments) uint64 {
	switch length, flags := args[1].Uint64(), args[3].Int(); {
	case args[2].Int()&linux.PROT_WRITE == 0 || flags&(linux.MAP_SHARED|linux.MAP_GROWSDOWN) != 0:
		return 0
	case flags&linux.MAP_FIXED != 0:
		return length - privateBytes(t, args, true)
	default:
		return length
	}
}

func protectGrowth(t *kernel.Task, args arch.SyscallArguments) uint64 {
	if args[2].Int()&linux.PROT_WRITE == 0 {
		return 0
	}
	return privateBytes(t, args, false)
}

func remapGrowth(t *kernel.Task, args arch.SyscallArguments) uint64 {
	if args[2].Uint64() <= args[1].Uint64() || privateBytes(t, args, true) == 0 {
		return 0
	}
	return args[2].Uint64() - args[1].Uint64()
}

// privateBytes measures the private mappings, writable or not, in the range that a call's first two arguments specify.
func privateBytes(t *kernel.Task, args arch.SyscallArguments, writable bool) (bytes uint64) {
	within, ok := args[0].Pointer().ToRange(args[1].Uint64())
	if !ok {
		return 0
	}
	t.MemoryManager().ReadMapsDataInto(t, func(start, end hostarch.Addr, at hostarch.AccessType, sharing string, _ uint64, _, _ uint32, _ uint64, _ string) {
		if sharing == "p" && at.Write == writable {
			bytes += uint64(within.Intersect(hostarch.AddrRange{Start: start, End: end}).Length())
		}
	})
	return bytes
}

// limitBreak wraps brk, which reports a failure by returning the current break.
func limitBreak(call kernel.SyscallFn) kernel.SyscallFn {
	return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
		if left := dataLeft(t); left != limits.Infinity {
			current, control, err := call(t, n, arch.SyscallArguments{})
			if args[0].Value > current && uint64(args[0].Value-current) > left {
				return current, control, err
			}
		}
		return call(t, n, args)
	}
}
