package compat

import (
	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/errors/linuxerr"
	"gvisor.dev/gvisor/pkg/sentry/arch"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
)

const (
	// debugControl is the offset of DR7 in struct user of amd64, and debugEnable are its bits that enable a breakpoint.
	debugControl = 904
	debugEnable  = 0xff
)

// defaultCoreFilter gives the descendants of PID 1 the coredump_filter of Linux. With gVisor's 0, gdb's gcore saves no memory.
func defaultCoreFilter(call kernel.SyscallFn) kernel.SyscallFn {
	const linuxDefault = 0x33
	return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
		if t.GetCoredumpFilter() == 0 && t.ThreadGroup() == t.Kernel().GlobalInit() {
			t.SetCoredumpFilter(linuxDefault)
		}
		return call(t, n, args)
	}
}

// rejectWatchpoints makes ptrace fail to enable a hardware breakpoint. gVisor accepts one, but never triggers it.
func rejectWatchpoints(call kernel.SyscallFn) kernel.SyscallFn {
	return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
		result, control, err := call(t, n, args)
		if err == nil && args[0].Value == linux.PTRACE_POKEUSR && args[2].Value == debugControl && args[3].Value&debugEnable != 0 {
			err = linuxerr.EOPNOTSUPP
		}
		return result, control, err
	}
}
