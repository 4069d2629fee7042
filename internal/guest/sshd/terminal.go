package sshd

import (
	"cmp"
	"errors"
	"io"
	"math"
	"os"
	"os/exec"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/guest/pty"
)

// maxPending is more than a terminal can buffer, in bytes.
const maxPending = 1 << 20

// terminalRequest is the payload of pty-req (RFC 4254, section 6.2).
type terminalRequest struct {
	Term                         string
	Columns, Rows, Width, Height uint32
	Modes                        []byte
}

type terminal struct{ master, slave *os.File }

func (s *session) openTerminal(r terminalRequest) error {
	master, slave, err := pty.Open()
	if err != nil {
		return err
	}
	s.cleanups = append(s.cleanups, slave.Close, master.Close)
	t := &terminal{master, slave}
	if err := errors.Join(t.resize(r.Columns, r.Rows), setModes(int(slave.Fd()), r.Modes)); err != nil {
		return err
	}
	s.terminal, s.env = t, append(s.env, "TERM="+r.Term, "SSH_TTY="+slave.Name())
	return nil
}

func (t *terminal) resize(columns, rows uint32) error {
	return pty.Resize(t.master, &unix.Winsize{Col: uint16(min(cmp.Or(columns, 80), math.MaxUint16)), Row: uint16(min(cmp.Or(rows, 24), math.MaxUint16))})
}

// startOnTerminal starts a command whose exit ends the session, even if background jobs still have the terminal open.
func (s *session) startOnTerminal(cmd *exec.Cmd) (wait func() int, err error) {
	t := s.terminal
	cmd.Stdin, cmd.Stdout, cmd.Stderr, cmd.SysProcAttr.Setctty = t.slave, t.slave, t.slave, true
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	s.stdout = t.master
	pid, reaped := cmd.Process.Pid, make(chan struct{})
	s.cleanups = slices.Insert(s.cleanups, 0, func() error {
		pty.HangUp(t.master, pid, reaped)
		return nil
	})
	return func() int {
		go func() { _, _ = io.Copy(t.master, s.channel) }()
		exited := make(chan int, 1)
		go func() {
			code := awaitExit(cmd)
			close(reaped)
			exited <- code
			_ = t.master.SetReadDeadline(time.Now())
		}()
		_, _ = io.Copy(s.channel, t.master)
		_, _ = s.channel.Write(t.pending())
		return <-exited
	}, nil
}

// pending returns the output that the terminal has buffered, without waiting for more.
func (t *terminal) pending() (output []byte) {
	raw, err := t.master.SyscallConn()
	if err != nil {
		return nil
	}
	_ = raw.Control(func(fd uintptr) { // fails if the client has disconnected
		for buf := make([]byte, 4096); len(output) < maxPending; {
			n, err := unix.Read(int(fd), buf)
			if n > 0 {
				output = append(output, buf[:n]...)
			} else if !errors.Is(err, unix.EINTR) {
				return
			}
		}
	})
	return output
}
