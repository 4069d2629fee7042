package egress

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/lib/closefds"
	"github.com/cloister-dev/cloister/internal/lib/confine"
	"github.com/cloister-dev/cloister/internal/lib/pidfd"
	"github.com/cloister-dev/cloister/internal/node/guestnet"
)

const (
	// callTimeout limits one exchange with the filter, including its start.
	callTimeout = 15 * time.Second
	// maxResponseBytes limits a response. The filter is less privileged than the daemon.
	maxResponseBytes = 4096
	// maxOutputBytes is the size at which the filter's output is discarded before a start.
	maxOutputBytes = 1 << 20
)

var errNotRunning = errors.New("no egress filter is running")

// process is the daemon's connection to a filter process.
type process struct {
	handle *pidfd.Process
	conn   *net.UnixConn
}

// withControlPath calls use with a path of the control socket that is short enough for any directory.
func withControlPath(dir string, use func(path string) error) error {
	d, err := os.Open(dir) //nolint:gosec // the node's own
	if err != nil {
		return err
	}
	defer func() { _ = d.Close() }() // nothing was written
	return use(fmt.Sprintf("/proc/self/fd/%d/%s", d.Fd(), controlSocket))
}

func dialControl(ctx context.Context, dir string) (conn *net.UnixConn, err error) {
	err = withControlPath(dir, func(path string) (err error) {
		conn, err = new(net.Dialer).DialUnix(context.WithoutCancel(ctx), "unix", nil, &net.UnixAddr{Net: "unix", Name: path})
		return err
	})
	return conn, err
}

// dial connects to the filter that an earlier daemon has started. Errors: errNotRunning.
func dial(ctx context.Context, dir string) (*process, error) {
	conn, err := dialControl(ctx, dir)
	if errors.Is(err, os.ErrNotExist) || errors.Is(err, unix.ECONNREFUSED) {
		return nil, errNotRunning
	}
	if err != nil {
		return nil, fmt.Errorf("connect to the egress filter: %w", err)
	}
	p := &process{conn: conn}
	var peer *unix.Ucred
	raw, err := conn.SyscallConn()
	if err == nil {
		controlErr := raw.Control(func(fd uintptr) { peer, err = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED) })
		err = errors.Join(controlErr, err)
	}
	if err == nil && peer.Uid == 0 { // the filter has not yet taken the socket over from the daemon that created it
		err = errNotRunning
	}
	if err == nil {
		p.handle, err = pidfd.Open(int(peer.Pid), 0)
	}
	if errors.Is(err, unix.ESRCH) {
		err = errNotRunning
	}
	if err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return p, nil
}

// attach takes over the filter of an earlier daemon, with its sockets. It returns nil if there is none. It kills one that it cannot use.
func attach(ctx context.Context, dir string) (*process, sockets) {
	p, err := dial(ctx, dir)
	if err != nil {
		return nil, nil
	}
	s, err := p.readGreeting()
	if err != nil {
		_ = p.kill(ctx) // if it survives, opening its ports fails
		return nil, nil
	}
	return p, s
}

// start starts a filter on the sockets.
func start(ctx context.Context, cfg *Config, s sockets) (*process, error) {
	cmd, err := spawn(cfg, s)
	if err != nil {
		return nil, err
	}
	p := &process{}
	p.handle, err = pidfd.Open(cmd.Process.Pid, 0)
	if err == nil {
		err = cfg.Confine("egress", cmd.Process.Pid)
	}
	if err == nil {
		p.conn, err = dialControl(ctx, cfg.Dir)
	}
	if err == nil {
		var same sockets
		same, err = p.readGreeting()
		same.close()
	}
	if err != nil {
		_, _ = cmd.Process.Kill(), cmd.Wait() // it may have exited
		p.close()
		return nil, fmt.Errorf("%w; see %s", err, outputPath(cfg.Dir))
	}
	go func() { _ = cmd.Wait() }() // the supervisor notices the exit
	return p, nil
}

// spawn prepares the directory and creates the filter's process.
func spawn(cfg *Config, s sockets) (*exec.Cmd, error) {
	logs := filepath.Join(cfg.Dir, logsDir)
	if err := errors.Join(os.MkdirAll(logs, 0o700), os.Chown(logs, guestnet.FilterUser, guestnet.FilterUser)); err != nil {
		return nil, fmt.Errorf("create the directory for egress logs: %w", err)
	}
	flags := os.O_WRONLY | os.O_CREATE | os.O_APPEND
	if info, err := os.Stat(outputPath(cfg.Dir)); err == nil && info.Size() > maxOutputBytes {
		flags |= os.O_TRUNC
	}
	output, err := os.OpenFile(outputPath(cfg.Dir), flags, 0o600)
	if err != nil {
		return nil, err
	}
	defer func() { _ = output.Close() }() // the process has its own copies
	control, err := listenControl(cfg.Dir)
	if err != nil {
		return nil, fmt.Errorf("open the control socket: %w", err)
	}
	defer func() { _ = control.Close() }()
	files, err := s.files()
	if err != nil {
		return nil, err
	}
	defer closefds.All(files)
	cmd := exec.Command(cfg.Program, logs, strconv.Itoa(len(s))) //nolint:gosec,noctx // this binary, which must outlive the daemon
	cmd.Args[0], cmd.Dir, cmd.Env = processName, "/", []string{} // the daemon's environment may have credentials
	cmd.Stderr, cmd.ExtraFiles = output, append([]*os.File{control}, files...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Cloneflags: confine.Namespaces}
	return cmd, cmd.Start()
}

func listenControl(dir string) (f *os.File, err error) {
	err = withControlPath(dir, func(path string) error {
		if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
		l, err := net.ListenUnix("unix", &net.UnixAddr{Net: "unix", Name: path})
		if err != nil {
			return err
		}
		l.SetUnlinkOnClose(false)
		f, err = l.File()
		return errors.Join(err, l.Close())
	})
	return f, err
}

// readGreeting checks the filter's protocol version and returns its sockets.
func (p *process) readGreeting() (sockets, error) {
	if err := p.conn.SetDeadline(time.Now().Add(callTimeout)); err != nil {
		return nil, err
	}
	const fdBytes = 4
	version, rights := make([]byte, 1), make([]byte, unix.CmsgSpace(maxSockets*fdBytes))
	_, n, _, _, err := p.conn.ReadMsgUnix(version, rights)
	if err != nil {
		return nil, fmt.Errorf("read the filter's greeting: %w", err)
	}
	var s sockets
	if messages, _ := unix.ParseSocketControlMessage(rights[:n]); len(messages) > 0 { // checked below
		s, _ = unix.ParseUnixRights(&messages[0])
	}
	if version[0] != protocolVersion || len(s) < socketPacketLog {
		s.close()
		return nil, fmt.Errorf("the filter has protocol version %d and %d sockets, expected version %d", version[0], len(s), protocolVersion)
	}
	return s, nil
}

// call sends a request and waits for its response.
func (p *process) call(req *request) (resp response, err error) {
	if err := p.conn.SetDeadline(time.Now().Add(callTimeout)); err != nil {
		return resp, err
	}
	if err := json.NewEncoder(p.conn).Encode(req); err != nil {
		return resp, err
	}
	err = json.NewDecoder(io.LimitReader(p.conn, maxResponseBytes)).Decode(&resp)
	return resp, err
}

// runs reports whether the process runs the given binary. If in doubt, it does.
func (p *process) runs(program string) bool {
	have, haveErr := os.Stat(fmt.Sprintf("/proc/%d/exe", p.handle.PID))
	want, wantErr := os.Stat(program)
	return haveErr != nil || wantErr != nil || os.SameFile(have, want)
}

// kill kills the process and waits for it to exit.
func (p *process) kill(ctx context.Context) error {
	defer p.close()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), callTimeout)
	defer cancel()
	return errors.Join(p.handle.Kill(), p.handle.Wait(ctx))
}

func (p *process) close() {
	if p.conn != nil {
		_ = p.conn.Close() // every request has been answered or abandoned
	}
	if p.handle != nil {
		p.handle.Close()
	}
}
