package compat

import (
	"slices"

	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/sentry/arch"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	linuxcalls "gvisor.dev/gvisor/pkg/sentry/syscalls/linux"
	"gvisor.dev/gvisor/pkg/sentry/vfs"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// pollWithoutFalseErrors wraps poll and ppoll. gVisor sets POLLERR for a TCP connection that both ends have closed normally.
// Programs such as nc then discard the data that they have not read yet.
func pollWithoutFalseErrors(call kernel.SyscallFn) kernel.SyscallFn {
	return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
		ready, control, err := call(t, n, args)
		if err != nil || ready == 0 {
			return ready, control, err
		}
		fds, _ := linuxcalls.CopyInPollFDs(t, args[0].Pointer(), uint(args[1].Uint())) // the call has just read them
		changed := false
		for i := range fds {
			if fds[i].REvents&linux.POLLERR != 0 && closedNormallyAt(t, fds[i].FD) {
				fds[i].REvents &^= linux.POLLERR | linux.POLLPRI
				changed = true
			}
		}
		if changed {
			_, err = linux.CopyPollFDSliceOut(t, args[0].Pointer(), fds)
		}
		return ready, control, err
	}
}

// epollWithoutFalseErrors is pollWithoutFalseErrors for the calls that wait on an epoll instance.
func epollWithoutFalseErrors(call kernel.SyscallFn) kernel.SyscallFn {
	return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
		ready, control, err := call(t, n, args)
		if err != nil || ready == 0 {
			return ready, control, err
		}
		events := make([]linux.EpollEvent, ready)
		_, _ = linux.CopyEpollEventSliceIn(t, args[1].Pointer(), events) // the call has just written them
		if !slices.ContainsFunc(events, func(e linux.EpollEvent) bool { return e.Events&linux.EPOLLERR != 0 }) {
			return ready, control, nil
		}
		closed := closedInterests(t, args[0].Int(), events)
		for i, e := range events {
			if closed[e.Data] {
				events[i].Events &^= linux.EPOLLERR | linux.EPOLLPRI
			}
		}
		_, err = linux.CopyEpollEventSliceOut(t, args[1].Pointer(), events)
		return ready, control, err
	}
}

// closedInterests reports which of the events with an error are for normally closed connections. An event names its file only by the
// caller's data, which several files may share.
func closedInterests(t *kernel.Task, epollFD int32, events []linux.EpollEvent) map[[2]int32]bool {
	file := t.GetFile(epollFD)
	if file == nil {
		return nil
	}
	defer file.DecRef(t)
	epoll, ok := file.Impl().(*vfs.EpollInstance)
	if !ok {
		return nil
	}
	closed := map[[2]int32]bool{}
	for _, e := range events {
		closed[e.Data] = closed[e.Data] || e.Events&linux.EPOLLERR != 0
	}
	private.EpollMu.Of(epoll).Lock() // the registered files stay open meanwhile
	defer private.EpollMu.Of(epoll).Unlock()
	for _, value := range private.EpollInterests.Value(epoll).Seq2() {
		interest := value.Interface()
		if data := *private.EpollData.Of(interest); closed[data] {
			closed[data] = closedNormally(*private.EpollFile.Of(interest))
		}
	}
	return closed
}

func closedNormallyAt(t *kernel.Task, fd int32) bool {
	file := t.GetFile(fd)
	if file == nil {
		return false
	}
	defer file.DecRef(t)
	return closedNormally(file)
}

// closedNormally reports whether a file is a TCP connection that is closed and has no error.
func closedNormally(file *vfs.FileDescription) bool {
	if !private.SocketEndpoint.In(file.Impl()) {
		return false
	}
	ep, ok := (*private.SocketEndpoint.Of(file.Impl())).(*tcp.Endpoint)
	if !ok {
		return false
	}
	ep.LockUser()
	defer ep.UnlockUser()
	state := ep.EndpointState()
	return (state == tcp.StateClose || state == tcp.StateTimeWait) && *private.TCPError.Of(ep) == nil
}
