package gvisor

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/sentryproto"
	"github.com/cloister-dev/cloister/internal/lib/pidfd"
)

// process is a sentry, mount server or lock holder. It need not be a child of this process.
type process struct {
	*pidfd.Process

	// parent is the launcher that started the process, or nil if an earlier daemon started it.
	parent *launcher
}

// openProcess is pidfd.Open.
func openProcess(pid int, start uint64) (*process, error) {
	p, err := pidfd.Open(pid, start)
	if err != nil {
		return nil, err
	}
	return &process{Process: p}, nil
}

// killAndClose kills the process and closes its pidfd.
func (p *process) killAndClose(ctx context.Context) {
	_ = p.Kill() // Stop cleans up after a failure
	if p.Wait(ctx) == nil {
		p.reap()
	}
	p.Close()
}

// status is the exit status of a process. known is false if the kernel no longer has it.
type status struct {
	known bool
	wait  unix.WaitStatus
}

// reap returns the status of an exited process and reaps it.
func (p *process) reap() status {
	if s, known := p.parent.status(p.PID); known {
		return s
	}
	return p.foreignStatus()
}

// foreignStatus returns the status of a process that is not our child. Linux 6.15 and later provide it through the pidfd once the parent
// has reaped the process.
func (p *process) foreignStatus() status {
	var s status
	ctx, cancel := context.WithTimeout(context.Background(), 200*time.Millisecond)
	defer cancel()
	tick := time.NewTicker(2 * time.Millisecond)
	defer tick.Stop()
	for {
		err := p.Control(func(fd int) error {
			info := unix.PidfdInfo{Mask: unix.PIDFD_INFO_EXIT}
			if err := unix.IoctlPidfdInfo(fd, &info); err != nil {
				return err
			}
			if info.Mask&unix.PIDFD_INFO_EXIT != 0 {
				s = status{known: true, wait: unix.WaitStatus(info.Exit_code)} //nolint:gosec // the kernel's wait status
			}
			return nil
		})
		if err != nil || s.known {
			return s
		}
		select {
		case <-ctx.Done():
			return s
		case <-tick.C:
		}
	}
}

// findSentries returns the sentries whose command line names bundle. It scans all of /proc, so use it only for guests without a record.
func findSentries(bundle string) []int {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return nil
	}
	want := []byte("\x00--bundle=" + bundle + "\x00")
	var out []int
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil {
			continue
		}
		raw, err := os.ReadFile(filepath.Join("/proc", e.Name(), "cmdline"))
		if err == nil && bytes.HasPrefix(raw, []byte(sentryproto.SentryName+"\x00")) && bytes.Contains(raw, want) {
			out = append(out, pid)
		}
	}
	return out
}

// killAll kills processes and waits for them to exit. parent reaps those that are its children.
func killAll(ctx context.Context, pids []int, parent *launcher) error {
	for _, pid := range pids {
		p, err := openProcess(pid, 0)
		if errors.Is(err, unix.ESRCH) {
			continue
		}
		if err != nil {
			return fmt.Errorf("open process %d: %w", pid, err)
		}
		err = p.Kill()
		if err == nil {
			err = p.Wait(ctx)
		}
		if err == nil {
			_, _ = parent.status(pid)
		}
		p.Close()
		if err != nil {
			return fmt.Errorf("kill process %d: %w", pid, err)
		}
	}
	return nil
}
