package handover

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	sd "github.com/coreos/go-systemd/v22/daemon"
)

// The successor inherits the control socket, the lock and the listeners, in this order. On the control socket it first receives a legacy,
// and later true, which lets it start. It sends the states of sd_notify(3) and those below. All are JSON values. Once it is ready, the
// predecessor closes the socket. If that has given up instead, it has sent false.
const (
	controlFD = 3 + iota
	lockFD
	firstListenerFD
)

const (
	statePrepared = "PREPARED=1"
	stateError    = "ERROR="
)

// ErrStopped means that the successor was told to stop during its start, as by `cloister down`.
var ErrStopped = errors.New("the daemon was stopped during the reload")

// legacy describes what a successor inherits.
type legacy struct {
	Listeners []string `json:"listeners"`
	InUnit    bool     `json:"in_unit"`
}

// Successor is the old daemon's handle of the process that replaces it.
type Successor struct {
	process *os.Process
	control net.Conn
	// states is closed when the process has exited.
	states chan string
}

// Start runs cmd, and waits until it has accepted its settings. It has not touched the data directory by then.
func Start(ctx context.Context, cmd *exec.Cmd, lock *os.File, listeners Files, inUnit bool) (*Successor, error) {
	pair, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, os.NewSyscallError("socketpair", err)
	}
	theirs, l := os.NewFile(uintptr(pair[1]), "control"), legacy{InUnit: inUnit}
	cmd.ExtraFiles = []*os.File{theirs, lock}
	for address, f := range listeners {
		l.Listeners, cmd.ExtraFiles = append(l.Listeners, address), append(cmd.ExtraFiles, f)
	}
	// systemd notices the exit of a main process only if it is that process's parent.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Cloneflags: syscall.CLONE_PARENT}
	control, err := connOf(pair[0])
	if err == nil {
		if err = cmd.Start(); err != nil {
			_ = control.Close() // unused
		}
	}
	if _ = theirs.Close(); err != nil { // the process has its own copy
		return nil, err
	}
	s := &Successor{process: cmd.Process, control: control, states: make(chan string)}
	go func() {
		defer close(s.states)
		for dec, state := json.NewDecoder(control), ""; dec.Decode(&state) == nil; {
			s.states <- state
		}
	}()
	if err := s.advance(ctx, l, statePrepared); err != nil {
		s.Abort(0)
		return nil, err
	}
	return s, nil
}

func connOf(fd int) (net.Conn, error) {
	f := os.NewFile(uintptr(fd), "control")
	defer func() { _ = f.Close() }() // the connection has a duplicate
	return net.FileConn(f)
}

// PID returns the ID of the process.
func (s *Successor) PID() int { return s.process.Pid }

// Proceed lets the process take over the data directory, and waits until it is ready. After an error, the caller must call Abort.
func (s *Successor) Proceed(ctx context.Context) error {
	err := s.advance(ctx, true, sd.SdNotifyReady)
	if err == nil {
		s.release()
	}
	return err
}

// advance sends a message and waits for a state.
func (s *Successor) advance(ctx context.Context, message any, want string) error {
	_ = json.NewEncoder(s.control).Encode(message) // the process may have exited
	for {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case state, running := <-s.states:
			switch reason, failed := strings.CutPrefix(state, stateError); {
			case !running && want == statePrepared:
				return errors.New("the new process exited during its start: the binary may be damaged, or older than 0.6, which needs a restart")
			case !running:
				return errors.New("the new process exited during its start: see `cloister logs`")
			case failed:
				return errors.New(reason)
			case state == sd.SdNotifyStopping:
				return ErrStopped
			case strings.HasPrefix(state, want):
				return nil
			}
		}
	}
}

// Abort stops the process, and kills it after grace. It returns when the process has exited.
func (s *Successor) Abort(grace time.Duration) {
	_ = json.NewEncoder(s.control).Encode(false) // it may have exited
	_ = s.process.Signal(syscall.SIGTERM)        // likewise
	kill := time.AfterFunc(grace, func() {
		_ = s.process.Kill()                                      // likewise
		_ = s.control.SetReadDeadline(time.Now().Add(drainReads)) // a broken binary may have passed the socket on
	})
	for range s.states {
		continue
	}
	kill.Stop()
	s.release()
}

func (s *Successor) release() {
	_ = s.control.Close() // the reader then exits
	for range s.states {
		continue
	}
}

// Predecessor is a new daemon's handle of the process that it replaces.
type Predecessor struct {
	// Lock is the locked file of the data directory.
	Lock      *os.File
	Listeners Files
	// InUnit means that this process becomes the main process of a systemd unit when it is ready.
	InUnit bool

	control  io.Writer
	received *json.Decoder
	verdict  sync.Once
	replaced atomic.Bool
}

// Inherit takes the files that Start has passed to this process. It must precede the start of any other process.
func Inherit() (*Predecessor, error) {
	if kind, err := syscall.GetsockoptInt(controlFD, syscall.SOL_SOCKET, syscall.SO_DOMAIN); err != nil || kind != syscall.AF_UNIX {
		return nil, errors.New("only a running daemon can start this command: use `cloister reload`")
	}
	inherit := func(fd int, name string) *os.File {
		syscall.CloseOnExec(fd)
		return os.NewFile(uintptr(fd), name)
	}
	control := inherit(controlFD, "control")
	p := &Predecessor{Lock: inherit(lockFD, "lock"), Listeners: Files{}, control: control, received: json.NewDecoder(control)}
	var l legacy
	if err := p.received.Decode(&l); err != nil {
		return nil, fmt.Errorf("read from the previous daemon: %w", err)
	}
	for i, address := range l.Listeners {
		p.Listeners[address] = inherit(firstListenerFD+i, address)
	}
	p.InUnit = l.InUnit
	return p, nil
}

// Await reports that the settings are valid, and waits until the predecessor has left the data directory.
func (p *Predecessor) Await() error {
	p.Notify(statePrepared)
	var proceed bool
	if err := p.received.Decode(&proceed); err != nil {
		return fmt.Errorf("wait for the previous daemon: %w", err)
	}
	if !proceed {
		return ErrStopped
	}
	return nil
}

// Waits reports whether the predecessor would take over again if this process failed. p may be nil.
func (p *Predecessor) Waits() bool { return p != nil && !p.replaced.Load() }

// Notify sends a state of sd_notify(3) to a predecessor that waits, and reports whether there is one. p may be nil.
func (p *Predecessor) Notify(state string) bool {
	if !p.Waits() {
		return false
	}
	_ = json.NewEncoder(p.control).Encode(state)    // the predecessor may have been killed
	if strings.HasPrefix(state, sd.SdNotifyReady) { // its timeout may have just expired
		p.verdict.Do(func() { p.replaced.Store(p.received.Decode(new(bool)) != nil) })
	}
	return true
}

// Fail reports why the start has failed.
func (p *Predecessor) Fail(err error) { p.Notify(stateError + err.Error()) }
