package pty

import (
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// hangUpWait is how long a shell gets to pass SIGHUP on to its jobs.
const hangUpWait = time.Second

// HangUp closes a terminal, and signals its session leader and then its foreground job, as Linux does. gVisor signals only the job.
// exited is closed when the leader has been reaped.
func HangUp(master *os.File, leader int, exited <-chan struct{}) {
	defer func() { _ = master.Close() }() // it may be closed already
	select {
	case <-exited:
		return
	default:
	}
	foreground := 0
	if raw, err := master.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { foreground, _ = unix.IoctlGetInt(int(fd), unix.TIOCGPGRP) })
	}
	_ = unix.Kill(leader, unix.SIGHUP)
	select {
	case <-exited:
		if foreground > 1 {
			_ = unix.Kill(-foreground, unix.SIGHUP) // unlike bash, dash leaves that to the kernel
		}
	case <-time.After(hangUpWait):
	}
}
