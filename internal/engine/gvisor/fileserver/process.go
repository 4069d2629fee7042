package fileserver

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/engine/cgroup"
	"github.com/cloister-dev/cloister/internal/lib/closefds"
	"github.com/cloister-dev/cloister/internal/lib/confine"
	"github.com/cloister-dev/cloister/internal/lib/hoststat"
)

const (
	// Name is the process name of a checkpoint's file server.
	Name        = "cloister-files"
	maxServed   = 4 << 10 // maximum size of its result, in bytes
	firstPassed = 3       // the first descriptor passed to a child process
)

// fileServerArgs is the only argument of a file server process, as JSON. The numbers are descriptors.
type fileServerArgs struct {
	Write bool           `json:"write"`
	Files map[string]int `json:"files"` // -1 discards writes
	Join  []int          `json:"join"`
}

// last returns the highest descriptor that is passed to the process.
func (a *fileServerArgs) last() int {
	last := firstPassed
	for _, fd := range a.Files {
		last = max(last, fd)
	}
	return slices.Max(append([]int{last}, a.Join...))
}

// Result is the result that a file server process prints before it exits.
type Result struct {
	// Shared is how many bytes were cloned.
	Shared int64  `json:"shared"`
	Errno  int64  `json:"errno"`
	Err    string `json:"err"`
}

// Maybe runs the file server and exits, if this process was started as one.
func Maybe() {
	if os.Args[0] != Name || len(os.Args) != 2 {
		return
	}
	out, err := serveFiles([]byte(os.Args[1]))
	if err != nil {
		out.Err = err.Error()
	}
	_ = json.NewEncoder(os.Stdout).Encode(out) // the parent detects a missing result
	unix.Exit(0)
}

func serveFiles(raw []byte) (Result, error) {
	var args fileServerArgs
	if err := json.Unmarshal(raw, &args); err != nil {
		return Result{}, fmt.Errorf("parse arguments: %w", err)
	}
	if err := closefds.UpTo(args.last()); err != nil {
		return Result{}, err
	}
	for _, fd := range args.Join {
		if err := cgroup.Join(fd); err != nil {
			return Result{}, err
		}
	}
	if err := Confine(); err != nil {
		return Result{}, err
	}
	s := &fileServer{sock: firstPassed, write: args.Write, files: map[string]*os.File{}}
	for name, fd := range args.Files {
		s.files[name] = nil
		if fd >= 0 {
			s.files[name] = os.NewFile(uintptr(fd), name)
		}
	}
	err := s.serve()
	return Result{Shared: s.shared.Load(), Errno: s.errno.Load()}, err
}

// Process is a file server's process.
type Process struct {
	program string // the binary to execute
	cmd     *exec.Cmd
	out     bytes.Buffer
	// Sock is the sentry's end of the socket. Wait and Kill close it.
	Sock *os.File
}

// Cgroup is the cgroup that a new process starts in. The zero value inherits this process's cgroup.
type Cgroup struct {
	Dir   *os.File
	Tasks []*os.File
}

// Receive starts a process that receives files over a socket, until ctx is done or the sentry disconnects.
func Receive(ctx context.Context, program string, files map[string]*os.File) (*Process, error) {
	return connected(ctx, program, files, true, Cgroup{})
}

// Provide starts a process from which a sentry reads files.
func Provide(program string, files map[string]*os.File, in Cgroup) (*Process, error) {
	return connected(context.Background(), program, files, false, in)
}

func connected(ctx context.Context, program string, files map[string]*os.File, write bool, in Cgroup) (*Process, error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("create socket pair: %w", err)
	}
	server := os.NewFile(uintptr(pair[0]), "server")
	defer func() { _ = server.Close() }() // the child has a duplicate
	p := &Process{program: program, Sock: os.NewFile(uintptr(pair[1]), "sentry")}
	if err := p.start(ctx, server, files, fileServerArgs{Write: write, Files: map[string]int{}}, in); err != nil {
		_ = p.Sock.Close() // nothing was written
		return nil, err
	}
	return p, nil
}

func (p *Process) start(ctx context.Context, sock *os.File, files map[string]*os.File, args fileServerArgs, in Cgroup) error {
	passed := []*os.File{sock}
	for name, f := range files {
		args.Files[name] = -1
		if f != nil {
			args.Files[name] = firstPassed + len(passed)
			passed = append(passed, f)
		}
	}
	for _, f := range in.Tasks {
		args.Join = append(args.Join, firstPassed+len(passed))
		passed = append(passed, f)
	}
	raw, err := json.Marshal(args)
	if err != nil {
		return fmt.Errorf("encode arguments: %w", err)
	}
	cmd := exec.CommandContext(ctx, p.program) //nolint:gosec // this binary or the sentry
	cmd.Args = []string{Name, string(raw)}
	cmd.Env = []string{hoststat.LimitProcs(hoststat.HelperProcs)}
	cmd.ExtraFiles = passed
	cmd.Stdout = &p.out
	cmd.SysProcAttr = &unix.SysProcAttr{Setsid: true, Cloneflags: confine.Namespaces | unix.CLONE_NEWNET}
	if in.Dir != nil {
		cmd.SysProcAttr.UseCgroupFD, cmd.SysProcAttr.CgroupFD = true, int(in.Dir.Fd())
	}
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("start file server: %w", err)
	}
	p.cmd = cmd
	return nil
}

// Wait closes the socket and waits for the process to exit. It returns the server's I/O error, such as unix.ENOSPC.
func (p *Process) Wait() (Result, error) {
	_ = p.Sock.Close() // the sentry has a duplicate, or has exited
	err := p.cmd.Wait()
	if p.out.Len() == 0 || p.out.Len() > maxServed {
		return Result{}, errors.Join(errors.New("the file server reported no result"), err)
	}
	var out Result
	if err := json.Unmarshal(p.out.Bytes(), &out); err != nil {
		return Result{}, fmt.Errorf("parse the file server's result: %w", err)
	}
	if out.Errno != 0 {
		return out, unix.Errno(out.Errno) //nolint:gosec // an errno
	}
	if out.Err != "" {
		return out, errors.New(out.Err)
	}
	return out, nil
}

// OS returns the running process.
func (p *Process) OS() *os.Process { return p.cmd.Process }

// Kill kills the process and waits for it.
func (p *Process) Kill() error {
	_ = p.Sock.Close() // as in Wait
	if err := p.cmd.Process.Kill(); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("kill file server: %w", err)
	}
	_ = p.cmd.Wait() // it was killed
	return nil
}

// Confine confines a file server or a base copier. Its files are already open.
func Confine() error {
	if err := confine.Enter(confine.CheckpointUser, ""); err != nil {
		return err
	}
	return confine.Runtime().
		Allow(unix.SYS_RECVMSG, unix.SYS_SENDMSG, unix.SYS_SHUTDOWN, unix.SYS_GETSOCKOPT, unix.SYS_MEMFD_CREATE, unix.SYS_FTRUNCATE, unix.SYS_SYNC_FILE_RANGE).
		AllowWith(unix.SYS_IOCTL, 1, unix.FICLONERANGE).
		Install()
}
