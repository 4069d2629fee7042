package main

import (
	"fmt"
	"os/exec"
	"runtime"
	"time"

	"golang.org/x/sys/unix"
)

// timerSlack is how late the kernel may end a sleep. The monitor thread of a busy Go process sleeps for 20 µs at a time. In dozens of
// daemons and sentries, those wakeups use a tenth of the CPUs.
const timerSlack = 2 * time.Millisecond

// startWithSlack starts a process with a timer slack, which its descendants inherit. With zero, it inherits the runner's.
func startWithSlack(cmd *exec.Cmd, slack time.Duration) error {
	if slack == 0 {
		return cmd.Start()
	}
	done := make(chan error)
	go func() {
		runtime.LockOSThread()                                                              // the slack belongs to the thread, which ends with this goroutine
		if err := unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(slack), 0, 0, 0); err != nil { //nolint:gosec // it is positive
			done <- fmt.Errorf("set the timer slack: %w", err)
			return
		}
		done <- cmd.Start()
	}()
	return <-done
}
