package guest

import (
	"os"
	"os/signal"
	"syscall"
	"unsafe"
)

// discardFatalSignals stops other processes from killing the agent, and with it the sandbox. It does not use signal.Ignore, because
// commands would inherit that. A fault in the agent itself still crashes it.
func discardFatalSignals() {
	signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP, syscall.SIGINT, syscall.SIGQUIT, syscall.SIGILL, syscall.SIGTRAP,
		syscall.SIGABRT, syscall.SIGBUS, syscall.SIGFPE, syscall.SIGSEGV, syscall.SIGTERM, syscall.SIGSTKFLT, syscall.SIGSYS)

	// Go has no handler for the signals that C libraries reserve. Linux protects PID 1 from such a signal only if its main thread does
	// not block it, and that thread blocks all signals while it handles one.
	var discard sigaction
	if setAction(syscall.SIGUSR1, nil, &discard) != 0 { // for Go's flags and restorer
		return
	}
	discard.handler = emptyHandler
	for _, sig := range []syscall.Signal{32, 33, 34} {
		var old sigaction
		if setAction(sig, nil, &old) == 0 && old.handler == 0 {
			_ = setAction(sig, &discard, nil) // the same call has just succeeded
		}
	}
}

// sigaction is the kernel's structure on amd64 and arm64.
type sigaction struct{ handler, flags, restorer, mask uintptr }

// emptyHandler is the address of a signal handler that only returns.
var emptyHandler uintptr //nolint:gochecknoglobals // defined in signals.s

func setAction(sig syscall.Signal, action, old *sigaction) syscall.Errno {
	const maskBytes = 8
	//nolint:gosec // the kernel reads and writes the structures during the call
	_, _, errno := syscall.RawSyscall6(syscall.SYS_RT_SIGACTION, uintptr(sig), uintptr(unsafe.Pointer(action)), uintptr(unsafe.Pointer(old)), maskBytes, 0, 0)
	return errno
}
