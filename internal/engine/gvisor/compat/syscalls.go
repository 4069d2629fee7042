package compat

import (
	"maps"
	"slices"
	"sync"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/errors"
	"gvisor.dev/gvisor/pkg/errors/linuxerr"
	"gvisor.dev/gvisor/pkg/sentry/arch"
	"gvisor.dev/gvisor/pkg/sentry/kernel"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// wrapCalls wraps the guest's system calls with the given numbers. The wrapper that is installed last runs first.
func wrapCalls(wrap func(kernel.SyscallFn) kernel.SyscallFn, numbers ...uintptr) {
	for _, table := range kernel.SyscallTables() {
		for _, n := range numbers {
			if call, ok := table.Table[n]; ok {
				replaceCall(table, n, wrap(call.Fn))
			}
		}
	}
}

// WrapNamed wraps the guest's system calls with the given names, or all of them if there are no names. It updates gVisor's tables for all
// architectures.
func WrapNamed(wrap func(kernel.SyscallFn) kernel.SyscallFn, names ...string) {
	index := callsByName()
	if len(names) == 0 {
		names = slices.Collect(maps.Keys(index))
	}
	for _, name := range names {
		for _, at := range index[name] {
			replaceCall(at.table, at.number, wrap(at.table.Table[at.number].Fn))
		}
	}
}

type tableEntry struct {
	table  *kernel.SyscallTable
	number uintptr
}

// callsByName spares each start of a sentry a scan of the tables for each wrapper.
var callsByName = sync.OnceValue(func() map[string][]tableEntry { //nolint:gochecknoglobals // constant once built
	index := map[string][]tableEntry{}
	for _, table := range kernel.SyscallTables() {
		for n, call := range table.Table {
			index[call.Name] = append(index[call.Name], tableEntry{table, n})
		}
	}
	return index
})

// replaceCall updates both copies of a table's entry. table.Init would copy all entries, for each wrapper and at each start of a sentry.
func replaceCall(table *kernel.SyscallTable, n uintptr, fn kernel.SyscallFn) {
	call := table.Table[n]
	call.Fn = fn
	table.Table[n] = call
	private.SyscallLookup.Of(table)[n] = fn
}

// correctCalls makes system calls behave as on Linux where gVisor's results mislead applications.
func correctCalls() {
	// A FUSE server returns ENOSYS for optional operations. Linux does not pass that on to the caller.
	wrapCalls(replaceError(linuxerr.ENOSYS, nil), unix.SYS_FSYNC, unix.SYS_FDATASYNC)
	wrapCalls(replaceError(linuxerr.ENOSYS, linuxerr.EOPNOTSUPP), unix.SYS_FALLOCATE,
		unix.SYS_GETXATTR, unix.SYS_LGETXATTR, unix.SYS_FGETXATTR, unix.SYS_SETXATTR, unix.SYS_LSETXATTR, unix.SYS_FSETXATTR,
		unix.SYS_LISTXATTR, unix.SYS_LLISTXATTR, unix.SYS_FLISTXATTR, unix.SYS_REMOVEXATTR, unix.SYS_LREMOVEXATTR, unix.SYS_FREMOVEXATTR)
	wrapCalls(savesNetworks(func(_ *kernel.Task, flags uintptr) uint64 { return uint64(flags) }), unix.SYS_UNSHARE, unix.SYS_CLONE)
	wrapCalls(savesNetworks(Clone3Flags), unix.SYS_CLONE3)
	WrapNamed(pollWithoutFalseErrors, "poll", "ppoll")
	WrapNamed(epollWithoutFalseErrors, "epoll_wait", "epoll_pwait", "epoll_pwait2")
	WrapNamed(acceptTAI, "clock_gettime", "clock_getres", "clock_nanosleep", "timer_create")
	WrapNamed(checkTimerSetting, "timerfd_settime", "timer_settime")
	completeScheduler()
	protectInit()
	WrapNamed(endWithAgent, "exit_group")
	wrapCalls(defaultCoreFilter, unix.SYS_CLONE, unix.SYS_CLONE3)
	wrapCalls(rejectWatchpoints, unix.SYS_PTRACE)
	wrapCalls(trackBind, unix.SYS_BIND)
	wrapCalls(acceptAnnouncements, unix.SYS_SENDTO)
	wrapCalls(fragmentable, unix.SYS_SOCKET)
	wrapCalls(recordRules, unix.SYS_SETSOCKOPT)
	wrapCalls(listRules, unix.SYS_GETSOCKOPT)
	wrapCalls(unknownPeer, unix.SYS_GETSOCKOPT)
	wrapCalls(completeStatx, unix.SYS_STATX)
	wrapCalls(useLegacyIptables, unix.SYS_EXECVE)
}

// replaceError replaces the error wrong with right, or with success if right is nil.
func replaceError(wrong, right *errors.Error) func(kernel.SyscallFn) kernel.SyscallFn {
	return func(call kernel.SyscallFn) kernel.SyscallFn {
		return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
			result, control, err := call(t, n, args)
			switch {
			case err == nil || !linuxerr.Equals(wrong, err):
				return result, control, err
			case right == nil:
				return 0, control, nil
			default:
				return result, control, right
			}
		}
	}
}
