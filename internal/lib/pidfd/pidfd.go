// Package pidfd refers to processes by pidfd, which is safe against PID reuse and works for processes that are not children.
package pidfd

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// Process is a handle to a process on this host. It is safe for concurrent use.
type Process struct {
	PID   int
	Start uint64 // in clock ticks since boot

	fd *os.File
	// closed is set before fd is closed, which may happen while other goroutines use it.
	closed atomic.Bool
}

// Open opens the process pid. If start is not zero, it must match the process's start time. Errors: unix.ESRCH if there is no such process.
func Open(pid int, start uint64) (*Process, error) {
	fd, err := unix.PidfdOpen(pid, unix.PIDFD_NONBLOCK)
	if err != nil {
		return nil, err
	}
	p := &Process{PID: pid, Start: startTicks(pid), fd: os.NewFile(uintptr(fd), "pidfd")}
	if p.Start == 0 || start != 0 && p.Start != start {
		p.Close()
		return nil, unix.ESRCH
	}
	return p, nil
}

// Close closes the pidfd. The process keeps running.
func (p *Process) Close() {
	p.closed.Store(true)
	_ = p.fd.Close() // nothing was written
}

// Kill sends SIGKILL. It is not an error if the process has already exited.
func (p *Process) Kill() error {
	return p.Control(func(fd int) error {
		if err := unix.PidfdSendSignal(fd, unix.SIGKILL, nil, 0); !errors.Is(err, unix.ESRCH) {
			return err
		}
		return nil
	})
}

// Control calls f with the pidfd. It returns os.ErrClosed after Close.
func (p *Process) Control(f func(fd int) error) error {
	raw, err := p.fd.SyscallConn()
	if err != nil {
		return err
	}
	var inner error
	err = raw.Control(func(fd uintptr) { inner = f(int(fd)) })
	if err != nil && p.closed.Load() {
		return os.ErrClosed
	}
	return errors.Join(err, inner)
}

// Ended reports whether the process has exited. For the init of a PID namespace, that includes all processes in it.
func (p *Process) Ended() bool {
	over := true // a pidfd is closed only after its process was seen to exit
	_ = p.Control(func(fd int) error { over = readable(fd); return nil })
	return over
}

// readable reports whether a pidfd's process has exited.
func readable(fd int) bool {
	fds := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}} //nolint:gosec // a descriptor
	n, err := unix.Poll(fds, 0)
	return err == nil && n > 0
}

// Wait blocks until the process exits or ctx is canceled. It uses a descriptor instead of a thread.
func (p *Process) Wait(ctx context.Context) error {
	var dup int
	err := p.Control(func(fd int) (err error) {
		dup, err = unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
		return err
	})
	if errors.Is(err, os.ErrClosed) {
		return nil
	}
	if err != nil {
		return err
	}
	f := os.NewFile(uintptr(dup), "pidfd")
	defer func() { _ = f.Close() }() // nothing was written
	stop := context.AfterFunc(ctx, func() { _ = f.SetReadDeadline(time.Unix(1, 0)) })
	defer stop()
	raw, err := f.SyscallConn()
	if err != nil {
		return err
	}
	if err := raw.Read(func(fd uintptr) bool { return readable(int(fd)) }); err != nil {
		return errors.Join(ctx.Err(), err)
	}
	return nil
}

// startTicks returns a process's start time in clock ticks since boot, or 0 if it does not exist.
func startTicks(pid int) uint64 {
	raw, err := os.ReadFile(filepath.Join("/proc", strconv.Itoa(pid), "stat"))
	if err != nil {
		return 0
	}
	// The second field is the name in parentheses, which can itself contain spaces and parentheses.
	_, after, ok := bytes.CutLast(raw, []byte{')'})
	if !ok {
		return 0
	}
	const field = 22 - 3 // counted from the third
	fields := bytes.Fields(after)
	if len(fields) <= field {
		return 0
	}
	ticks, err := strconv.ParseUint(string(fields[field]), 10, 64)
	if err != nil {
		return 0
	}
	return ticks
}
