package guestio

import (
	"context"
	"errors"
	"net/http"
	"strconv"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/process"
	"github.com/cloister-dev/cloister/internal/rpc/resume"
)

// Size is the size of a terminal, in characters.
type Size struct{ Columns, Rows uint32 }

// pty converts the size to the agent's form.
func (s Size) pty() *process.PTY {
	return &process.PTY{Size: &process.PTY_Size{Cols: s.Columns, Rows: s.Rows}}
}

// Terminal is an attachment to a process that has a PTY.
type Terminal struct {
	// Process is the PID in the sandbox.
	Process uint32
	// Size is the size at the time of attaching.
	Size Size
	// Offset is the number of output bytes before the first Next. It is nil for an agent that retains no output.
	Offset *int64

	guest       *Guest
	events      events
	restoreSize func() // undoes the extra row of Attach, once
}

// events is the event stream of a process.
type events interface {
	Receive() bool
	Err() error
	ResponseHeader() http.Header
	Close() error
	event() *process.ProcessEvent
}

// Shell starts a login shell on a new PTY. The shell keeps running after ctx is canceled.
func (g *Guest) Shell(ctx context.Context, size Size) (*Terminal, error) {
	stream, err := g.process.Start(ctx, &process.StartRequest{
		Process: &process.ProcessConfig{Cmd: "/bin/bash", Args: []string{"-i", "-l"}, Envs: map[string]string{"TERM": "xterm-256color"}}, // the agent falls back to another shell without bash
		Pty:     size.pty(),
	})
	if err != nil {
		return nil, g.wrapError(err)
	}
	return g.terminal(started{stream}, size)
}

// Attach reattaches to a terminal. It continues from an offset that is not negative, or else makes the terminal redraw. Errors: ErrNotFound
// if its process has exited.
func (g *Guest) Attach(ctx context.Context, pid uint32, size Size, offset int64) (*Terminal, error) {
	streamCtx, call := connect.NewClientContext(ctx)
	if offset >= 0 {
		call.RequestHeader().Set(resume.OffsetHeader, strconv.FormatInt(offset, 10))
	}
	stream, err := g.process.Connect(streamCtx, &process.ConnectRequest{Process: byPID(pid)})
	if err != nil {
		return nil, g.wrapError(err)
	}
	t, err := g.terminal(connected{stream}, size)
	if err != nil {
		return nil, err
	}
	if t.Offset != nil && *t.Offset == offset {
		_ = t.resize(ctx, size) // fails if the process has exited
		return t, nil
	}
	// Applications redraw only when the size changes, so add a row. Restore it later, or a slow application would miss the change.
	_ = t.resize(ctx, Size{Columns: size.Columns, Rows: size.Rows + 1}) // fails if the process has just exited
	t.restoreSize = sync.OnceFunc(func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), redrawTimeout)
		defer cancel()
		_ = t.resize(ctx, size) // as above
	})
	time.AfterFunc(redrawTimeout, t.restoreSize)
	return t, nil
}

// redrawTimeout is how long a reattached terminal keeps its extra row if there is no output or input.
const redrawTimeout = 5 * time.Second

func byPID(pid uint32) *process.ProcessSelector {
	return &process.ProcessSelector{Selector: &process.ProcessSelector_Pid{Pid: pid}}
}

// terminal waits for the start event of the process.
func (g *Guest) terminal(e events, size Size) (*Terminal, error) {
	for e.Receive() {
		if begun := e.event().GetStart(); begun != nil {
			t := &Terminal{Process: begun.GetPid(), Size: size, guest: g, events: e, restoreSize: func() {}}
			if offset, err := strconv.ParseInt(e.ResponseHeader().Get(resume.OffsetHeader), 10, 64); err == nil {
				t.Offset = &offset
			}
			return t, nil
		}
	}
	err := e.Err()
	_ = e.Close() // the stream is already finished
	if err == nil {
		return nil, errdefs.Unavailablef("sandbox %s closed the stream before the process started", g.id)
	}
	return nil, g.wrapError(err)
}

// ExitError reports that the process has exited.
type ExitError struct{ Code int32 }

func (*ExitError) Error() string { return "the process has exited" }

// Next returns the next output. Errors: *ExitError, or the error of the connection.
func (t *Terminal) Next() ([]byte, error) {
	for t.events.Receive() {
		e := t.events.event()
		if end := e.GetEnd(); end != nil {
			return nil, &ExitError{Code: end.GetExitCode()}
		}
		if data := e.GetData(); data != nil {
			t.restoreSize()
			return append(append(data.GetPty(), data.GetStdout()...), data.GetStderr()...), nil
		}
	}
	return nil, errors.Join(t.events.Err(), errGone)
}

var errGone = errors.New("the connection to the terminal was lost")

// Type sends input to the process.
func (t *Terminal) Type(ctx context.Context, data []byte) error {
	t.restoreSize()
	return t.guest.Type(ctx, t.Process, data)
}

// Type sends input to the PTY of a process without attaching to it.
func (g *Guest) Type(ctx context.Context, pid uint32, data []byte) error {
	_, err := g.process.SendInput(ctx, &process.SendInputRequest{
		Process: byPID(pid), Input: &process.ProcessInput{Input: &process.ProcessInput_Pty{Pty: data}},
	})
	return err
}

// Resize changes the size of the PTY.
func (t *Terminal) Resize(ctx context.Context, size Size) error {
	t.restoreSize()
	return t.resize(ctx, size)
}

func (t *Terminal) resize(ctx context.Context, size Size) error {
	_, err := t.guest.process.Update(ctx, &process.UpdateRequest{Process: byPID(t.Process), Pty: size.pty()})
	return err
}

// Kill kills the process.
func (t *Terminal) Kill(ctx context.Context) error {
	_, err := t.guest.process.SendSignal(ctx, &process.SendSignalRequest{Process: byPID(t.Process), Signal: process.Signal_SIGNAL_SIGKILL})
	return err
}

// Close detaches from the terminal. The process keeps running.
func (t *Terminal) Close() {
	t.restoreSize()
	_ = t.events.Close() // no further events are needed
}
