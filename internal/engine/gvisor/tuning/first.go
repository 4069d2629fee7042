package tuning

import (
	"sync/atomic"
	"time"

	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/sentry/arch"
	"gvisor.dev/gvisor/pkg/sentry/kernel"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/compat"
)

// CallAwaitListen names FirstProcess.AwaitListen on a sentry's control socket.
const CallAwaitListen = "FirstProcess.AwaitListen"

// FirstProcess reports the state of a guest's agent to the node. It is safe for concurrent use.
type FirstProcess struct {
	listening atomic.Bool
	listens   chan struct{} // closed once the process listens
}

// AwaitListen returns when the process listens on a socket, or after the timeout.
func (p *FirstProcess) AwaitListen(most *time.Duration, _ *struct{}) error {
	select {
	case <-p.listens:
	case <-time.After(*most):
	}
	return nil
}

func (p *FirstProcess) noteListen(call kernel.SyscallFn) kernel.SyscallFn {
	return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
		result, control, err := call(t, n, args)
		if err == nil && !p.listening.Load() && isAgent(t) {
			if !p.listening.Swap(true) {
				close(p.listens)
			}
		}
		return result, control, err
	}
}

// isAgent excludes systemd, which renames its process before it listens.
func isAgent(t *kernel.Task) bool {
	return compat.IsEssential(t.Kernel(), t.ThreadGroup()) && t.ThreadGroup().Leader().Name() != "systemd"
}

// While a Go process is busy, its sysmon thread wakes every 20 microseconds. A system call takes longer than that in gVisor, so the thread
// would use a whole CPU. Shorter sleeps come from threads that have work to do.
const (
	shortestSlackened = 20 * time.Microsecond
	slack             = 2 * time.Millisecond
)

// slacken extends short sleeps of the agent and the code interpreter, like timer slack on Linux. Other processes are not affected.
func slacken(call kernel.SyscallFn) kernel.SyscallFn {
	return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
		if t.ThreadGroup() != t.Kernel().GlobalInit() && t.Name() != compat.AgentName {
			return call(t, n, args)
		}
		var asked linux.Timespec
		if _, err := asked.CopyIn(t, args[0].Pointer()); err != nil || asked.Sec != 0 || asked.ToDuration() < shortestSlackened || asked.ToDuration() >= slack {
			return call(t, n, args)
		}
		if left, _ := t.BlockWithTimeout(nil, true, slack); slack-left < asked.ToDuration() {
			return call(t, n, args) // interrupted early, which gVisor's own call handles
		}
		return 0, nil, nil
	}
}
