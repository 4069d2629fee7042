// Package oom finds out-of-memory kills in the kernel log. It has no state.
package oom

import (
	"bytes"
	"fmt"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// KilledExit is the exit code of a shell whose last command was killed by SIGKILL.
	KilledExit = 128 + int(syscall.SIGKILL)

	klogReadAll = 3
	klogBytes   = 128 << 10
)

// Uptime returns the time on the clock of the kernel log.
func Uptime() time.Duration {
	var now unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &now) // every kernel has this clock
	return time.Duration(now.Nano())
}

// Explain returns a message for users if the kernel log shows that a process was OOM-killed, or that it was a shell whose command was.
// Otherwise it returns "".
func Explain(pid int, status syscall.WaitStatus, begun time.Duration) string {
	if !Killed(status) {
		return ""
	}
	log := make([]byte, klogBytes)
	n, err := unix.Klogctl(klogReadAll, log)
	if err != nil {
		return ""
	}
	return findKilled(log[:n], pid, status.Exited(), begun)
}

// Killed reports whether a process was killed by SIGKILL, or was a shell whose command was.
func Killed(status syscall.WaitStatus) bool {
	return status.Exited() && status.ExitStatus() == KilledExit || status.Signaled() && status.Signal() == syscall.SIGKILL
}

// findKilled searches the kernel log for the OOM kill of pid. With anyone, it accepts any process that was killed after since.
func findKilled(log []byte, pid int, anyone bool, since time.Duration) string {
	for line := range bytes.Lines(log) {
		head, rest, ok := bytes.Cut(line, []byte("Out of memory: Killed process "))
		if !ok {
			continue
		}
		number, rest, _ := bytes.Cut(rest, []byte(" ("))
		name := rest[:max(0, bytes.LastIndex(rest, []byte(") ")))] // a name may contain parentheses
		if anyone && logged(head) >= since || !anyone && string(number) == strconv.Itoa(pid) {
			return fmt.Sprintf("out of memory: %s (process %s) was killed", name, number)
		}
	}
	return ""
}

// logged returns the timestamp in the prefix of a kernel log line, such as <3>[   12.345678].
func logged(head []byte) time.Duration {
	_, stamp, _ := bytes.Cut(head, []byte("["))
	stamp, _, _ = bytes.Cut(stamp, []byte("]"))
	seconds, _ := strconv.ParseFloat(string(bytes.TrimSpace(stamp)), 64) // 0 without a timestamp
	return time.Duration(seconds * float64(time.Second))
}
