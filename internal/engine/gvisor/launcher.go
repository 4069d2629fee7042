package gvisor

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/ipc"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/mounts"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/sentryproto"
	"github.com/cloister-dev/cloister/internal/lib/closefds"
)

// launcher is the client of a small process that starts the sentries and exits with the daemon. Forking into a new user
// namespace copies the parent's page tables and inherits its files. That process has few of either, so its forks are fast. A starter is
// safe for concurrent use.
type launcher struct {
	program string // the sentry binary
	log     *slog.Logger

	mu   sync.Mutex
	sock *net.UnixConn // nil while no launcher is running
}

// create requests a sentry. files are its disk and mounts, numbered has its other files, and group is its cgroup or nil.
func (s *launcher) create(req *sentryproto.StartRequest, files []*os.File, numbered map[int]*os.File, group *os.File) (*sentryproto.Sentry, error) {
	for number, f := range numbered {
		req.Numbers, files = append(req.Numbers, number), append(files, f)
	}
	if req.Group = group != nil; req.Group {
		files = append(files, group)
	}
	a, err := s.roundTrip(req, files...)
	if err != nil {
		return nil, err
	}
	if a.Err != "" {
		return nil, errors.New(a.Err)
	}
	return a.Sandbox, nil
}

// serve requests a mount server.
func (s *launcher) serve(r *mounts.Request) (pid int, err error) {
	return s.do(&sentryproto.StartRequest{Dirs: r.Dirs, Locks: len(r.Locks)}, slices.Concat(r.Socks, r.Locks, r.Tasks)...)
}

// setPrestartedServers sets the number of prestarted mount servers.
func (s *launcher) setPrestartedServers(n int) error {
	_, err := s.do(&sentryproto.StartRequest{Keep: &n})
	return err
}

func (s *launcher) do(req *sentryproto.StartRequest, files ...*os.File) (server int, err error) {
	a, err := s.roundTrip(req, files...)
	if err != nil {
		return 0, err
	}
	if a.Err != "" {
		return 0, errors.New(a.Err)
	}
	return a.Server, nil
}

// status returns the exit status of one of the launcher's children. Each status is returned only once.
func (s *launcher) status(pid int) (status, bool) {
	if s == nil {
		return status{}, false
	}
	a, err := s.roundTrip(&sentryproto.StartRequest{Ended: pid})
	if err != nil || a.Status == nil {
		return status{}, false
	}
	return status{known: true, wait: *a.Status}, true
}

// roundTrip sends a request with a new socket for the response, and waits for the response.
func (s *launcher) roundTrip(req *sentryproto.StartRequest, files ...*os.File) (*sentryproto.StartResponse, error) {
	ours, theirs, err := ipc.Pair()
	if err != nil {
		return nil, err
	}
	defer func() { _ = ours.Close() }() // no data is pending
	err = s.send(req, append([]*os.File{theirs}, files...))
	_ = theirs.Close() // so that Receive returns io.EOF if the launcher exits
	if err != nil {
		return nil, fmt.Errorf("send request to the sentry launcher: %w", err)
	}
	var a sentryproto.StartResponse
	if _, err = ipc.Receive(ours, &a); errors.Is(err, io.EOF) {
		return nil, errors.New("the sentry launcher has exited")
	}
	return &a, err
}

// send sends a request to the launcher, and restarts the launcher if it has exited.
func (s *launcher) send(req *sentryproto.StartRequest, files []*os.File) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.sock != nil {
		err := ipc.Send(s.sock, req, files...)
		if !errors.Is(err, unix.EPIPE) && !errors.Is(err, unix.ECONNRESET) {
			return err
		}
		s.close()
	}
	if req.Ended != 0 || req.Keep != nil && *req.Keep == 0 {
		return nil // a new launcher would have no statuses and no prestarted servers
	}
	if err := s.start(); err != nil {
		return err
	}
	return ipc.Send(s.sock, req, files...)
}

// start starts the launcher. The caller holds s.mu.
func (s *launcher) start() error {
	ours, theirs, err := ipc.Pair()
	if err != nil {
		return err
	}
	defer func() { _ = theirs.Close() }() // the child has a duplicate
	silent, idle, err := os.Pipe()
	if err != nil {
		_ = ours.Close() // nothing was written
		return fmt.Errorf("create pipe: %w", err)
	}
	defer closefds.All([]*os.File{silent, idle}) // as above
	var said bytes.Buffer
	cmd := exec.Command(s.program) //nolint:gosec,noctx // this binary or the sentry; it exits when its socket closes
	cmd.Args, cmd.Env = []string{sentryproto.LauncherName}, []string{}
	cmd.ExtraFiles = []*os.File{theirs}
	cmd.Stdin, cmd.Stdout, cmd.Stderr = silent, &said, &said // launchers before 0.4 chown these, so none may be /dev/null
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGKILL}
	started := make(chan error)
	go func() {
		runtime.LockOSThread() // Pdeathsig fires when the parent thread exits
		defer runtime.UnlockOSThread()
		err := cmd.Start()
		started <- err
		if err != nil {
			return
		}
		if err := cmd.Wait(); err != nil {
			s.log.LogAttrs(context.Background(), slog.LevelWarn, "sentry launcher exited", slog.Any("err", err), slog.String("text", sentryproto.OneLine(said.Bytes())))
		}
	}()
	if err := <-started; err != nil {
		_ = ours.Close() // as above
		return fmt.Errorf("start the sentry launcher: %w", err)
	}
	s.sock = ours
	return nil
}

// stop stops the launcher. The next request starts a new one.
func (s *launcher) stop() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.close()
}

func (s *launcher) close() {
	if s.sock != nil {
		_ = s.sock.Close() // the launcher exits
		s.sock = nil
	}
}
