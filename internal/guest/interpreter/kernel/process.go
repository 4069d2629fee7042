package kernel

import (
	"cmp"
	"context"
	"embed"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/cloister-dev/cloister/internal/guest/oom"
)

//go:embed drivers
var drivers embed.FS

// maxLog is how much of a kernel's own output is retained to explain its exit.
const maxLog = 2 << 10

// process is a kernel's process group and private directory.
type process struct {
	dir    string
	cwd    string
	env    []string
	pid    int
	exited chan struct{}
	// drain forwards the last output of an exited process. It is set before start, or nil.
	drain func()

	mu       sync.Mutex
	listener func(Output) // nil between cells
	log      []byte
	err      error // why it exited
}

func newProcess(cwd string, env map[string]string) (*process, error) {
	parent := "/run" // users clear /tmp
	if os.Getuid() != 0 {
		parent = ""
	}
	dir, err := os.MkdirTemp(parent, "kernel-")
	if err != nil {
		return nil, err
	}
	p := &process{dir: dir, cwd: cwd, exited: make(chan struct{})}
	for name, value := range env {
		p.env = append(p.env, name+"="+value)
	}
	if err := os.CopyFS(dir, drivers); err != nil {
		return nil, errors.Join(err, os.RemoveAll(dir))
	}
	return p, nil
}

// PID returns the ID of the kernel's process.
func (p *process) PID() int { return p.pid }

func (p *process) path(name string) string { return filepath.Join(p.dir, name) }

// start runs a command through a shell, which searches the sandbox's PATH.
func (p *process) start(argv []string, stdout, stderr io.Writer, extra ...*os.File) error {
	cmd := exec.Command("/bin/sh", append([]string{"-c", `exec "$@"`, "sh"}, argv...)...) //nolint:gosec,noctx // It outlives the request.
	cmd.Dir, cmd.Env, cmd.Stdout, cmd.Stderr, cmd.ExtraFiles = p.cwd, p.env, stdout, stderr, extra
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGKILL}
	cmd.WaitDelay = 100 * time.Millisecond // its children may keep the output open
	began := oom.Uptime()
	if err := cmd.Start(); err != nil {
		return err
	}
	p.pid = cmd.Process.Pid
	go func() {
		_ = cmd.Wait() // ProcessState has the result
		if p.drain != nil {
			drained := make(chan struct{})
			go func() { p.drain(); close(drained) }()
			select {
			case <-drained:
			case <-time.After(time.Second): // the cell's goroutine may be in Kill
			}
		}
		_ = os.RemoveAll(p.dir)
		status, _ := cmd.ProcessState.Sys().(syscall.WaitStatus)
		p.fail(cmp.Or(oom.Explain(p.pid, status, began), cmd.ProcessState.String()))
		close(p.exited)
	}()
	return nil
}

// fail records the first reason for the exit.
func (p *process) fail(reason string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.err == nil {
		p.err = errors.New(strings.TrimSpace(reason + "\n" + string(p.log)))
	}
}

// Err returns why the kernel has exited, or nil while it is running.
func (p *process) Err() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.err
}

// Kill kills the kernel and its children, and waits for it to exit.
func (p *process) Kill(why error) {
	running := p.Err() == nil
	p.fail(why.Error())
	if p.pid == 0 {
		_ = os.RemoveAll(p.dir)
		return
	}
	if running {
		_ = syscall.Kill(-p.pid, syscall.SIGKILL) // it may have exited since
	}
	<-p.exited
}

func (p *process) interrupt() {
	if p.Err() == nil {
		_ = syscall.Kill(-p.pid, syscall.SIGINT) // it may have exited since
	}
}

// disconnected kills a kernel whose connection broke, unless it is exiting anyway: the exit status is the better explanation.
func (p *process) disconnected(err error) {
	if p.sleep(context.Background(), 5*time.Second) == nil {
		p.Kill(err)
	}
}

// sleep waits for d. It returns an error if ctx is done or the kernel exits first.
func (p *process) sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-p.exited:
		return p.Err()
	}
}

// Write appends to the kernel's log.
func (p *process) Write(text []byte) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.log = append(p.log, text...)
	p.log = p.log[max(0, len(p.log)-maxLog):]
	return len(text), nil
}

// listen receives the outputs until stop is called.
func (p *process) listen() (outputs <-chan Output, stop func()) {
	c, stopped := make(chan Output), make(chan struct{})
	p.setListener(func(out Output) {
		select {
		case c <- out:
		case <-stopped:
		}
	})
	return c, func() {
		p.setListener(nil)
		close(stopped)
	}
}

func (p *process) setListener(f func(Output)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.listener, p.log = f, nil
}

// emit passes an output to the running cell, or else to the log.
func (p *process) emit(out Output) {
	p.mu.Lock()
	listener := p.listener
	p.mu.Unlock()
	if listener != nil {
		listener(out)
	} else {
		_, _ = p.Write([]byte(out.Text))
	}
}
