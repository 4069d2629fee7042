package compat

import (
	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/sentry/arch"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	linuxcalls "gvisor.dev/gvisor/pkg/sentry/syscalls/linux"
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
			if fds[i].REvents&linux.POLLERR != 0 && closedNormally(t, fds[i].FD) {
				fds[i].REvents &^= linux.POLLERR
				changed = true
			}
		}
		if changed {
			_, err = linux.CopyPollFDSliceOut(t, args[0].Pointer(), fds)
		}
		return ready, control, err
	}
}

// closedNormally reports whether a descriptor is a TCP connection that is closed and has no error.
func closedNormally(t *kernel.Task, fd int32) bool {
	file := t.GetFile(fd)
	if file == nil {
		return false
	}
	defer file.DecRef(t)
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
