package clientconn

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"connectrpc.com/connect"

	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/process"
)

const (
	// killAfter is the grace period between SIGTERM and SIGKILL.
	killAfter = 5 * time.Second
	// lastChance limits the SIGKILL for a process that SIGTERM has not reached.
	lastChance = 500 * time.Millisecond
	// The state of a silent command's sandbox is checked at growing intervals.
	minStateCheck, maxStateCheck = 3 * time.Second, 30 * time.Second
)

// Reasons for leaving a process after an interrupt.
var (
	errHungUp     = errors.New("the terminal was closed")
	errNoResponse = errors.New("the sandbox does not respond, so the command may continue")
)

// terminate ends the process after an interrupt. It returns the reason to stop waiting for its exit.
func (s *session) terminate(ctx context.Context, started <-chan uint32) error {
	grace, cancel := context.WithTimeout(ctx, killAfter)
	defer cancel()
	var pid uint32
	select {
	case pid = <-started:
	case <-grace.Done():
		return errNoResponse
	}
	if s.tty != nil {
		s.hangUp(grace, pid)
		return errHungUp
	}
	timeout := killAfter
	if s.signal(grace, pid, process.Signal_SIGNAL_SIGTERM) != nil {
		timeout = lastChance
	}
	<-grace.Done()
	last, cancelLast := context.WithTimeout(ctx, timeout)
	defer cancelLast()
	_ = s.signal(last, pid, process.Signal_SIGNAL_SIGKILL)
	<-last.Done()
	return errNoResponse
}

// hangUp closes the terminal of a shell. Jobs that ignore SIGHUP continue.
func (s *session) hangUp(ctx context.Context, pid uint32) {
	if connect.CodeOf(s.signal(ctx, pid, process.Signal_SIGNAL_SIGHUP)) == connect.CodeInvalidArgument { // an agent before 0.5
		_ = s.guest.Command(ctx, "/bin/sh", "-c", "kill -HUP "+strconv.FormatUint(uint64(pid), 10))
	}
}

// signal sends a signal to the process, which may have exited.
func (s *session) signal(ctx context.Context, pid uint32, sig process.Signal) error {
	ctx, cancel := context.WithTimeout(ctx, killAfter)
	defer cancel()
	_, err := s.guest.process.SendSignal(ctx, &process.SendSignalRequest{Process: s.selector(pid), Signal: sig})
	return err
}

// reportFreezes explains a silence that a shortage on the sandbox's node has caused.
func (s *session) reportFreezes(ctx context.Context) {
	reported := ""
	for silent := 0; retry.Wait(ctx, retry.Backoff{Min: minStateCheck, Max: maxStateCheck}.After(silent)); silent++ {
		if s.printed.Swap(false) {
			silent = -1
			continue
		}
		box, err := s.guest.api.GetSandbox(ctx, s.guest.Sandbox.ID)
		if err != nil || box.Cause == reported {
			continue
		}
		if reported = box.Cause; reported == "low_disk" || reported == "low_memory" {
			why := Printable(box.Reason) // that of a frozen sandbox starts with "frozen"
			if box.State != "running" {
				why = Printable(box.State) + ": " + why
			}
			s.guest.Notify(fmt.Sprintf("sandbox %s is %s; the command waits", box.ID, why))
		}
	}
}
