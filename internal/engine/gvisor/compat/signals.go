package compat

import (
	"gvisor.dev/gvisor/pkg/errors/linuxerr"
	"gvisor.dev/gvisor/pkg/sentry/arch"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
)

// protectInit discards the signals that other processes send to PID 1 or the agent. gVisor delivers them, and the guest ends with either.
// Linux protects PID 1 only from signals that it does not handle, but the Go runtime handles most of them by exiting.
func protectInit() {
	WrapNamed(shieldInit(taskOfID, 0, 1), "kill", "tkill", "rt_sigqueueinfo")
	WrapNamed(shieldInit(taskOfID, 1, 2), "tgkill", "rt_tgsigqueueinfo")
	WrapNamed(shieldInit(taskOfPIDFD, 0, 1, 2), "pidfd_send_signal") // its siginfo must name the same signal, or be absent
	WrapNamed(spareAgent, "kill")
}

// ProtectContainers makes the first process of each PID namespace ignore the signals that it does not handle, except SIGKILL and SIGSTOP
// from outside. gVisor's flag for that has no effect on a restored kernel.
func ProtectContainers(k *kernel.Kernel) { k.SetSignalUnkillablePolicy(kernel.SignalUnkillableLinux) }

// spareAgent sends a signal for all processes to each in turn, because gVisor spares only PID 1.
func spareAgent(call kernel.SyscallFn) kernel.SyscallFn {
	return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
		k, space := t.Kernel(), t.PIDNamespace()
		if args[0].Int() != -1 || space != k.RootPIDNamespace() || Agent(k) == k.GlobalInit() {
			return call(t, n, args)
		}
		var result error = linuxerr.ESRCH
		for _, tg := range space.ThreadGroups() {
			if id := space.IDOfThreadGroup(tg); id > 0 && tg != t.ThreadGroup() && !IsEssential(k, tg) {
				args[0].Value = uintptr(id)
				if _, _, err := call(t, n, args); err == nil {
					result = nil
				}
			}
		}
		return 0, nil, result
	}
}

// shieldInit turns a signal for such a process into signal 0, for which the call only checks permission. The argument at index target
// names the recipient, and those at the indexes in signal describe the signal.
func shieldInit(find func(*kernel.Task, int32) *kernel.Task, target int, signal ...int) func(kernel.SyscallFn) kernel.SyscallFn {
	return func(call kernel.SyscallFn) kernel.SyscallFn {
		return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
			if to := find(t, args[target].Int()); to != nil && to.ThreadGroup() != t.ThreadGroup() && IsEssential(t.Kernel(), to.ThreadGroup()) {
				for _, i := range signal {
					args[i].Value = 0
				}
			}
			return call(t, n, args)
		}
	}
}

// taskOfID returns a task, or for a negative ID the leader of a process group. The agent is alone in its group.
func taskOfID(t *kernel.Task, id int32) *kernel.Task {
	if id < -1 {
		id = -id
	}
	return t.PIDNamespace().TaskWithID(kernel.ThreadID(id))
}

func taskOfPIDFD(t *kernel.Task, fd int32) *kernel.Task {
	file := t.GetFile(fd)
	if file == nil {
		return nil
	}
	defer file.DecRef(t)
	task, _ := kernel.PIDFDTask(file) // nil on error, which the call then reports
	return task
}
