package tuning

import (
	"sync"
	"time"

	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/sentry/arch"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
)

// CallAwaitListen names FirstProcess.AwaitListen on a sentry's control socket.
const CallAwaitListen = "FirstProcess.AwaitListen"

// FirstProcess tells the node about a guest's process 1, the agent. It is safe for concurrent use.
type FirstProcess struct {
	once    sync.Once
	listens chan struct{} // closed once it does
}

// AwaitListen returns when the process has begun to listen on a socket, or after some time.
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
		if err == nil && isFirst(t) {
			p.once.Do(func() { close(p.listens) })
		}
		return result, control, err
	}
}

func isFirst(t *kernel.Task) bool { return t.ThreadGroup() == t.Kernel().GlobalInit() }

// While a Go program works, a thread of its runtime looks after it every 20 microseconds, which is less than one system call takes here: that thread
// would keep a processor busy. Shorter sleeps are those of a thread that has work to do.
const (
	shortestSlackened = 20 * time.Microsecond
	slack             = 2 * time.Millisecond
)

// slacken lets short sleeps of the first process last longer, as a timer slack would on Linux. Other processes sleep as long as they ask.
func slacken(call kernel.SyscallFn) kernel.SyscallFn {
	return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
		if !isFirst(t) {
			return call(t, n, args)
		}
		var asked linux.Timespec
		if _, err := asked.CopyIn(t, args[0].Pointer()); err != nil || asked.Sec != 0 || asked.ToDuration() < shortestSlackened || asked.ToDuration() >= slack {
			return call(t, n, args)
		}
		if left, _ := t.BlockWithTimeout(nil, true, slack); slack-left < asked.ToDuration() {
			return call(t, n, args) // it was interrupted early, which gVisor knows how to answer
		}
		return 0, nil, nil
	}
}
