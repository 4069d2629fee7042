package compat

import (
	"time"

	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/errors/linuxerr"
	"gvisor.dev/gvisor/pkg/sentry/arch"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	linuxcalls "gvisor.dev/gvisor/pkg/sentry/syscalls/linux"
)

// timeSlice is what sched_rr_get_interval reports.
const timeSlice = 4 * time.Millisecond

// completeScheduler replaces the calls about scheduling that gVisor rejects or answers wrongly. Policies still have no effect.
func completeScheduler() {
	with := func(call kernel.SyscallFn) func(kernel.SyscallFn) kernel.SyscallFn {
		return func(kernel.SyscallFn) kernel.SyscallFn { return call }
	}
	WrapNamed(with(priorityBound(1)), "sched_get_priority_min")
	WrapNamed(with(priorityBound(99)), "sched_get_priority_max") //nolint:mnd // Linux's range
	WrapNamed(with(setSchedulerParam), "sched_setparam")
	WrapNamed(with(getTimeSlice), "sched_rr_get_interval")
	WrapNamed(denyRealTime, "sched_setscheduler")
}

func isRealTime(policy int32) bool { return policy == linux.SCHED_FIFO || policy == linux.SCHED_RR }

func priorityBound(realTime uintptr) kernel.SyscallFn {
	return func(_ *kernel.Task, _ uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
		switch policy := args[0].Int(); {
		case isRealTime(policy):
			return realTime, nil, nil
		case policy == linux.SCHED_NORMAL, policy == linux.SCHED_BATCH, policy == linux.SCHED_IDLE, policy == linux.SCHED_DEADLINE:
			return 0, nil, nil
		}
		return 0, nil, linuxerr.EINVAL
	}
}

func setSchedulerParam(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
	policy, _, err := linuxcalls.SchedGetscheduler(t, n, args)
	if err != nil {
		return 0, nil, err
	}
	return linuxcalls.SchedSetscheduler(t, n, arch.SyscallArguments{args[0], {Value: policy}, args[1]})
}

func getTimeSlice(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
	_, _, err := linuxcalls.SchedGetscheduler(t, n, args) // checks the process ID
	if err == nil {
		slice := linux.DurationToTimespec(timeSlice)
		_, err = slice.CopyOut(t, args[1].Pointer())
	}
	return 0, nil, err
}

// denyRealTime returns the error of a container without CAP_SYS_NICE, which programs expect.
func denyRealTime(call kernel.SyscallFn) kernel.SyscallFn {
	return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
		if isRealTime(args[1].Int() &^ linux.SCHED_RESET_ON_FORK) {
			return 0, nil, linuxerr.EPERM
		}
		return call(t, n, args)
	}
}
