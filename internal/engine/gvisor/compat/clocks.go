package compat

import (
	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/errors/linuxerr"
	"gvisor.dev/gvisor/pkg/sentry/arch"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
)

// acceptTAI treats CLOCK_TAI as CLOCK_REALTIME, as Linux does until a time daemon sets their offset.
func acceptTAI(call kernel.SyscallFn) kernel.SyscallFn {
	return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
		if args[0].Int() == unix.CLOCK_TAI {
			args[0].Value = linux.CLOCK_REALTIME
		}
		return call(t, n, args)
	}
}

// checkTimerSetting wraps timerfd_settime and timer_settime, which accept negative times on gVisor.
func checkTimerSetting(call kernel.SyscallFn) kernel.SyscallFn {
	return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
		var setting linux.Itimerspec
		if _, err := setting.CopyIn(t, args[2].Pointer()); err == nil && (!setting.Interval.Valid() || !setting.Value.Valid()) {
			return 0, nil, linuxerr.EINVAL
		}
		return call(t, n, args)
	}
}
