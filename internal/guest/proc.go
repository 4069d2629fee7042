package guest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cloister-dev/cloister/internal/guest/cgroupfs"
	"github.com/cloister-dev/cloister/internal/guest/oom"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/process"
)

const (
	// outputChunk is the maximum output per event, in bytes.
	outputChunk = 32 << 10
	// ttyQuiet is how long a terminal must be silent after its process has exited before the output counts as complete. A background job
	// may keep the terminal open indefinitely.
	ttyQuiet = 100 * time.Millisecond
	// killedQuiet is the same for the pipes of a process that was killed.
	killedQuiet = 200 * time.Millisecond
	// killTimeout is how long a kill waits for the process to be reaped.
	killTimeout = 2 * time.Second
	// killInterval is how often a kill checks whether the processes are gone.
	killInterval = 5 * time.Millisecond
)

// proc is one process that a client started.
type proc struct {
	pid    int
	tag    *string
	config *process.ProcessConfig
	hub    *hub
	logged *loggedCommand
	// noSpace means that its standard error has reported a full disk.
	noSpace atomic.Bool

	stdin   *input   // nil if standard input is /dev/null
	tty     *os.File // nil unless the process has a terminal
	outputs []*os.File
	kinds   []outputKind
	killed  atomic.Bool
	timeout *time.Timer // calls expire; nil without a deadline
	// expired is set at the deadline. detached means that the process had exited by then, and that its children keep running.
	expired, detached atomic.Bool

	// exited is closed after the process is reaped and status is set. done is closed after the end event is published.
	exited    chan struct{}
	done      chan struct{}
	status    syscall.WaitStatus
	memory    string // the OOM message, if any; set with status
	endedAt   time.Time
	startedAt time.Duration // the start time, see uptime
	// cgroup is set in a container, and oomKills is its count when the process started.
	cgroup   cgroupfs.Dir
	oomKills uint64
}

// outputKind identifies an output stream.
type outputKind uint8

const (
	kindStdout outputKind = iota
	kindStderr
	kindPTY
)

func (k outputKind) event(data []byte) *process.ProcessEvent {
	d := &process.ProcessEvent_DataEvent{}
	switch k {
	case kindStdout:
		d.Output = &process.ProcessEvent_DataEvent_Stdout{Stdout: data}
	case kindStderr:
		d.Output = &process.ProcessEvent_DataEvent_Stderr{Stderr: data}
	case kindPTY:
		d.Output = &process.ProcessEvent_DataEvent_Pty{Pty: data}
	}
	return &process.ProcessEvent{Event: &process.ProcessEvent_Data{Data: d}}
}

// endEvent may be called once exited is closed.
func (p *proc) endEvent() *process.ProcessEvent {
	end := &process.ProcessEvent_EndEvent{ExitCode: -1, Exited: p.status.Exited(), Status: statusText(p.status)}
	if end.Exited {
		end.ExitCode = int32(p.status.ExitStatus()) //nolint:gosec // An exit status has 8 bits.
	}
	if end.ExitCode != 0 {
		end.Error = &end.Status
	}
	if p.memory != "" {
		end.ExitCode = int32(oom.KilledExit)
		text := end.Status + ": " + p.memory
		end.Error = &text
	}
	return &process.ProcessEvent{Event: &process.ProcessEvent_End{End: end}}
}

// statusText formats a status as Go's os package does, which is what envd reports.
func statusText(status syscall.WaitStatus) string {
	if !status.Signaled() {
		return fmt.Sprintf("exit status %d", status.ExitStatus())
	}
	text := "signal: " + status.Signal().String()
	if status.CoreDump() {
		text += " (core dumped)"
	}
	return text
}

// collected is called by the reaper with the exit status.
func (p *proc) collected(pid int, status syscall.WaitStatus) {
	p.status, p.memory = status, oom.Explain(pid, status, p.startedAt)
	if oom.Killed(status) && p.cgroup.OOMKills() > p.oomKills {
		p.memory = "out of memory: a process was killed"
	}
	close(p.exited)
	p.limitOutputWait()
}

func (p *proc) hasExited() bool {
	select {
	case <-p.exited:
		return true
	default:
		return false
	}
}

// limitOutputWait sets a read deadline on the outputs of an exited process. The pipes of a process that was not killed are read to EOF, however long
// its children keep them open.
func (p *proc) limitOutputWait() {
	quiet := ttyQuiet
	if p.tty == nil {
		quiet = killedQuiet
	}
	if p.tty == nil && !p.killed.Load() {
		return
	}
	for _, f := range p.outputs {
		_ = f.SetReadDeadline(time.Now().Add(quiet)) // fails only on a closed file
	}
}

// pump publishes the output of the process, and its end event once all outputs have ended.
func (p *proc) pump(ended func(*proc)) {
	var others sync.WaitGroup
	for i := 1; i < len(p.outputs); i++ {
		others.Go(func() { p.copyOut(i) })
	}
	p.copyOut(0)
	others.Wait()
	<-p.exited
	if p.timeout != nil {
		p.timeout.Stop()
	}
	p.stdin.close()
	ended(p)
	p.hub.close(p.endEvent())
	close(p.done)
}

// copyOut reads one output until it ends, or falls silent after the exit.
func (p *proc) copyOut(i int) {
	f, kind := p.outputs[i], p.kinds[i]
	defer p.release(f)
	buf := make([]byte, outputChunk)
	for {
		n, err := f.Read(buf)
		if n > 0 {
			p.hub.publish(kind, buf[:n])
		}
		if kind == kindStderr && bytes.Contains(buf[:n], []byte(noSpaceText)) {
			p.noSpace.Store(true)
		}
		if err != nil {
			return // EOF, a terminal without processes, or the deadline
		}
		if p.hasExited() && !p.expired.Load() {
			p.limitOutputWait()
		}
	}
}

// release closes an output. That of a detached process is discarded until its children close it, so that they get no SIGPIPE.
func (p *proc) release(output *os.File) {
	if !p.detached.Load() {
		_ = output.Close() // it was only read
		return
	}
	go func() {
		defer output.Close() //nolint:errcheck // likewise
		for err := os.ErrDeadlineExceeded; errors.Is(err, os.ErrDeadlineExceeded); {
			_ = output.SetReadDeadline(time.Time{})
			_, err = io.Copy(io.Discard, output)
		}
	}()
}

// expire ends a command at its deadline. Like E2B's envd, it kills only the command's own process, and stops waiting for output.
func (p *proc) expire(r *reaper) {
	p.killed.Store(true)
	p.expired.Store(true)
	if !r.killAlone(p.pid) {
		p.detached.Store(p.tty == nil)
		p.limitOutputWait()
	}
}

// kill kills the process and its session. It waits up to killTimeout until they have exited and the output is published. A slower exit,
// as on a busy node, is no error, because a process cannot ignore SIGKILL.
func (p *proc) kill(r *reaper) error {
	p.killed.Store(true)
	alive, err := r.signal(p.pid, syscall.SIGKILL)
	if err != nil {
		return err
	}
	if !alive { // only children are left, which keep the outputs open
		p.limitOutputWait()
	}
	late := make(chan struct{})
	defer time.AfterFunc(killTimeout, func() { close(late) }).Stop()
	select {
	case <-p.exited:
	case <-late:
	}
	p.killRest(late)
	select {
	case <-p.done:
	case <-late:
	}
	return nil
}

// killRest kills the remaining processes of the session, and repeats that until none is left or late is closed.
func (p *proc) killRest(late <-chan struct{}) {
	for again := time.Tick(killInterval); killSession(p.pid) > 0; {
		select {
		case <-again:
		case <-late:
			return
		}
	}
}

// Errors for input that cannot be delivered.
var (
	errNoStdin    = errors.New("standard input is closed, or was not requested at the start")
	errStdinOnPTY = errors.New("the process has a terminal: send pty input instead of stdin")
	errNoPTY      = errors.New("the process has no terminal")
)

// input is a pipe or terminal that clients write to, one at a time and in order.
type input struct {
	file *os.File
	lock chan struct{} // a lock: has one element during a write
}

func newInput(f *os.File) *input { return &input{file: f, lock: make(chan struct{}, 1)} }

// write returns when ctx is done, even if it is blocked on a full pipe.
func (in *input) write(ctx context.Context, data []byte) error {
	select {
	case in.lock <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	}
	defer func() { <-in.lock }()
	fired := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		_ = in.file.SetWriteDeadline(time.Now())
		close(fired)
	})
	_, err := in.file.Write(data)
	if !stop() {
		<-fired
		_ = in.file.SetWriteDeadline(time.Time{})
	}
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return context.Cause(ctx)
	}
	return err
}

// close is safe on nil and more than once.
func (in *input) close() {
	if in != nil {
		_ = in.file.Close()
	}
}
