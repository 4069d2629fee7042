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

// startWithSlack starts a process with timerSlack, which its descendants inherit.
func startWithSlack(cmd *exec.Cmd) error {
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // the slack belongs to the thread, which ends with this goroutine
		if err := unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(timerSlack), 0, 0, 0); err != nil {
			done <- fmt.Errorf("set the timer slack: %w", err)
			return
		}
		done <- cmd.Start()
	}()
	return <-done
}
