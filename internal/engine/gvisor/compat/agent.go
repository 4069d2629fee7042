package compat

import (
	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/sentry/arch"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/kernel/auth"
)

// AgentName is the name of the guest agent's binary, which also runs the code interpreter.
const AgentName = "cloister-guest"

// IsEssential reports whether a process is PID 1 or the guest agent. These are the same, unless the agent has handed PID 1 to systemd.
func IsEssential(k *kernel.Kernel, tg *kernel.ThreadGroup) bool {
	return tg == k.GlobalInit() || isBesideInit(k, tg)
}

// isBesideInit recognizes that agent by state which checkpoints retain and children do not inherit.
func isBesideInit(k *kernel.Kernel, tg *kernel.ThreadGroup) bool {
	if !tg.IsChildSubreaper() {
		return false
	}
	leader := tg.Leader()
	parent := leader.Parent()
	return parent != nil && parent.ThreadGroup() == k.GlobalInit() && leader.Name() == AgentName && leader.Credentials().RealKUID == auth.RootKUID
}

// Agent returns the guest agent's process.
func Agent(k *kernel.Kernel) *kernel.ThreadGroup {
	for _, tg := range k.RootPIDNamespace().ThreadGroups() {
		if isBesideInit(k, tg) {
			return tg
		}
	}
	return k.GlobalInit()
}

// endWithAgent wraps exit_group. A guest without its agent is unreachable, so it ends even if PID 1 is another process.
func endWithAgent(call kernel.SyscallFn) kernel.SyscallFn {
	return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
		if isBesideInit(t.Kernel(), t.ThreadGroup()) {
			go t.Kernel().Kill(linux.WaitStatusExit(args[0].Int()))
		}
		return call(t, n, args)
	}
}
