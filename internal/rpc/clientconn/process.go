package clientconn

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"
	"sync/atomic"
	"syscall"
	"unicode"

	"connectrpc.com/connect"
	"golang.org/x/term"

	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/process"
)

// ExitError is a non-zero exit of a process. Code is 128 + N if signal N killed it.
type ExitError struct {
	Code int
	// Reason is optional detail from the guest agent, such as an out-of-memory kill.
	Reason string
}

func (e *ExitError) Error() string { return fmt.Sprintf("exit code %d", e.Code) }

// Run runs a process and forwards its input and output. It returns an *ExitError for a non-zero exit. in may be nil. Canceling ctx sends
// SIGTERM, and SIGKILL after killAfter.
func (g *Guest) Run(ctx context.Context, req *process.StartRequest, in io.Reader, out, errOut io.Writer) error {
	s := session{guest: g, in: in, out: out, err: errOut}
	return s.run(ctx, req)
}

// RunOnTerminal is like Run but gives the process a PTY that follows the input and the size of tty. Closing tty or canceling ctx
// hangs the process up.
func (g *Guest) RunOnTerminal(ctx context.Context, cfg *process.ProcessConfig, tty *os.File, out, errOut io.Writer) error {
	ctx, stop := signal.NotifyContext(ctx, syscall.SIGHUP)
	defer stop()
	ctx, closed := context.WithCancel(ctx)
	defer closed()
	s := session{guest: g, in: tty, out: out, err: errOut, tty: tty, ttyClosed: closed}
	return s.run(ctx, &process.StartRequest{Process: cfg, Pty: &process.PTY{Size: windowSize(tty)}})
}

// session is one process in a sandbox that the client is attached to.
type session struct {
	guest     *Guest
	in        io.Reader // nil: the process gets no input
	out, err  io.Writer
	tty       *os.File // the local terminal, if the process has a PTY
	ttyClosed func()
	printed   atomic.Bool // since the last check of reportFreezes
}

// run starts the process and forwards its input and output until it exits.
func (s *session) run(ctx context.Context, req *process.StartRequest) error {
	// Catch SIGPIPE, so that a closed output is a write error. Otherwise the client would die and leave the process running.
	broken := make(chan os.Signal, 1)
	signal.Notify(broken, syscall.SIGPIPE)
	defer signal.Stop(broken)
	// The stream outlives an interrupt, so that the process can be killed instead of orphaned.
	streamCtx, stop := context.WithCancelCause(context.WithoutCancel(ctx))
	defer stop(nil)
	started := make(chan uint32, 1)
	defer context.AfterFunc(ctx, func() { stop(s.terminate(streamCtx, started)) })()
	if s.guest.Notify != nil {
		go s.reportFreezes(streamCtx)
	}
	err := s.follow(streamCtx, req, started)
	switch cause := context.Cause(streamCtx); {
	case errors.Is(cause, errHungUp):
		return &ExitError{Code: 128 + int(syscall.SIGHUP)}
	case cause != nil && err != nil && !errors.As(err, new(*ExitError)):
		return &ExitError{Code: 128 + int(syscall.SIGTERM), Reason: cause.Error()}
	}
	return err
}

// follow starts the process, sends its ID to started, and returns at the end of its stream.
func (s *session) follow(streamCtx context.Context, req *process.StartRequest, started chan<- uint32) error {
	stream, err := s.guest.process.Start(streamCtx, req)
	if err != nil {
		return startError(err)
	}
	defer func() { _ = stream.Close() }()
	var pid uint32
	for stream.Receive() {
		switch e := stream.Msg().GetEvent().GetEvent().(type) {
		case *process.ProcessEvent_Start:
			if pid != 0 || e.Start.GetPid() == 0 {
				continue
			}
			pid = e.Start.GetPid()
			started <- pid
			go s.sendInput(streamCtx, pid)
			go s.resize(streamCtx, pid)
		case *process.ProcessEvent_Data:
			if err := s.write(e.Data); err != nil {
				return s.abandon(streamCtx, pid, err)
			}
		case *process.ProcessEvent_End:
			return endError(e.End)
		}
	}
	return s.cut(streamCtx, stream.Err())
}

// cut returns the error for a stream that closed before the process exited.
func (s *session) cut(ctx context.Context, err error) error {
	if e, ok := errors.AsType[*connect.Error](err); ok && connect.IsWireError(e) || ctx.Err() != nil {
		return startError(err)
	}
	switch fate := s.guest.stoppedError(ctx); {
	case errors.Is(fate, errPaused):
		return fmt.Errorf("%w; the command continues when the sandbox resumes", fate)
	case errors.Is(fate, errPausing):
		return fmt.Errorf("%w; the command continues when the sandbox resumes, unless only its files are saved", fate)
	case errors.Is(fate, errLost):
		return fmt.Errorf("%w; if the node is only unreachable, the command continues", fate)
	case fate != nil:
		return fmt.Errorf("%w; the command was terminated with it", fate)
	}
	if errors.Is(err, io.ErrUnexpectedEOF) {
		return fmt.Errorf("the connection to sandbox %s was closed, as after an outage or the revocation of a key; "+
			"the command continues, unless the sandbox was restarted or rolled back", s.guest.Sandbox.ID)
	}
	if err != nil {
		return fmt.Errorf("the connection to sandbox %s was lost: %w", s.guest.Sandbox.ID, startError(err))
	}
	return fmt.Errorf("sandbox %s closed the connection before the command exited", s.guest.Sandbox.ID)
}

// abandon kills a process whose output can no longer be written.
func (s *session) abandon(ctx context.Context, pid uint32, err error) error {
	if s.tty != nil {
		s.hangUp(ctx, pid)
	} else {
		_ = s.signal(ctx, pid, process.Signal_SIGNAL_SIGKILL)
	}
	if errors.Is(err, syscall.EPIPE) {
		return &ExitError{Code: 128 + int(syscall.SIGPIPE)} // as if the client itself had received SIGPIPE
	}
	return err
}

// Command runs a helper command in the sandbox. Its output appears only in the error.
func (g *Guest) Command(ctx context.Context, name string, args ...string) error {
	output := &capped{}
	noInput := false
	err := g.Run(ctx, &process.StartRequest{Process: &process.ProcessConfig{Cmd: name, Args: args}, Stdin: &noInput}, nil, output, output)
	if ended, ok := errors.AsType[*ExitError](err); ok {
		return fmt.Errorf("%s exited with code %d in sandbox %s: %s", name, ended.Code, g.Sandbox.ID, Printable(strings.TrimSpace(output.text.String())))
	}
	return err
}

// capped retains the first 4 KiB written to it.
type capped struct{ text strings.Builder }

func (c *capped) Write(p []byte) (int, error) {
	const limit = 4 << 10
	c.text.Write(p[:min(len(p), max(limit-c.text.Len(), 0))])
	return len(p), nil
}

func startError(err error) error {
	if ce, ok := errors.AsType[*connect.Error](err); ok {
		return errors.New(ce.Message())
	}
	return err
}

func endError(end *process.ProcessEvent_EndEvent) error {
	reason, _ := strings.CutPrefix(end.GetError(), end.GetStatus())
	reason = Printable(strings.TrimPrefix(reason, ": "))
	switch code := int(end.GetExitCode()); {
	case code > 0:
		return &ExitError{code, reason}
	case code < 0 || !end.GetExited():
		if n := signalNumber(end.GetStatus()); n > 0 {
			return &ExitError{128 + n, reason}
		}
		return fmt.Errorf("the command was terminated: %s", Printable(end.GetStatus()))
	}
	return nil
}

// signalNumber returns the signal in a status such as "signal: killed (core dumped)", or 0.
func signalNumber(status string) int {
	name, ok := strings.CutPrefix(strings.TrimSuffix(status, " (core dumped)"), "signal: ")
	for n := syscall.Signal(1); ok && n < 65; n++ {
		if n.String() == name {
			return int(n)
		}
	}
	return 0
}

func (s *session) write(d *process.ProcessEvent_DataEvent) error {
	s.printed.Store(true)
	to, data := s.out, d.GetStdout()
	switch {
	case d.GetStderr() != nil:
		to, data = s.err, d.GetStderr()
	case d.GetPty() != nil:
		data = d.GetPty()
	}
	if _, err := to.Write(data); err != nil {
		return fmt.Errorf("write the command's output: %w", err)
	}
	return nil
}

func (s *session) selector(pid uint32) *process.ProcessSelector {
	return &process.ProcessSelector{Selector: &process.ProcessSelector_Pid{Pid: pid}}
}

// sendInput forwards input until EOF and then closes the process's standard input.
func (s *session) sendInput(ctx context.Context, pid uint32) {
	if s.in == nil {
		return
	}
	buf := make([]byte, 64<<10)
	for {
		n, err := s.in.Read(buf)
		if n > 0 {
			in := &process.ProcessInput{Input: &process.ProcessInput_Stdin{Stdin: buf[:n]}}
			if s.tty != nil {
				in = &process.ProcessInput{Input: &process.ProcessInput_Pty{Pty: buf[:n]}}
			}
			if _, err := s.guest.process.SendInput(ctx, &process.SendInputRequest{Process: s.selector(pid), Input: in}); err != nil {
				return // the process has exited; its end event follows
			}
		}
		if err != nil {
			s.endInput(ctx, pid)
			return
		}
	}
}

func (s *session) endInput(ctx context.Context, pid uint32) {
	if s.tty != nil {
		s.ttyClosed()
		return
	}
	_, _ = s.guest.process.CloseStdin(ctx, &process.CloseStdinRequest{Process: s.selector(pid)})
}

// resize forwards size changes of the local terminal.
func (s *session) resize(ctx context.Context, pid uint32) {
	if s.tty == nil {
		return
	}
	onResize(ctx, func() {
		_, _ = s.guest.process.Update(ctx, &process.UpdateRequest{Process: s.selector(pid), Pty: &process.PTY{Size: windowSize(s.tty)}})
	})
}

func windowSize(tty *os.File) *process.PTY_Size {
	w, h, err := term.GetSize(int(screenOf(tty).Fd()))
	if err != nil || w < 1 || h < 1 {
		w, h = 80, 24
	}
	return &process.PTY_Size{Cols: uint32(w), Rows: uint32(h)}
}

// Printable replaces non-printable characters, which could break a table or control the terminal. Use it for text from users and sandboxes.
func Printable(s string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsGraphic(r) || unicode.Is(unicode.Join_Control, r) { // Persian and Indic names contain joiners
			return r
		}
		return unicode.ReplacementChar
	}, s)
}
