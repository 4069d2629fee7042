package egress

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"runtime/debug"
	"strconv"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/node/egress/egresslog"
	"github.com/cloister-dev/cloister/internal/node/egress/filter"
	"github.com/cloister-dev/cloister/internal/node/guestnet"
)

const (
	// processName is argv[0] of the filter's process.
	processName = "cloister-egress"
	// ProcessMemory is that process's memory limit in bytes, including its socket buffers.
	ProcessMemory = 1 << 30

	// The process's file descriptors after the standard ones.
	controlFD     = 3
	firstSocketFD = 4
)

// IsHelperProcess reports whether this process was started as the egress filter or as the holder of the interlock.
func IsHelperProcess() bool {
	name := filepath.Base(os.Args[0])
	return name == processName || name == holderName
}

// Main runs that helper, and returns the exit code.
func Main() int {
	run := runFilter
	if filepath.Base(os.Args[0]) == holderName {
		run = runHolder
	}
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return 0
}

// runFilter runs the filter. Its arguments are the directory for the logs and the number of sockets.
func runFilter(args []string) error {
	if len(args) != 2 {
		return fmt.Errorf("%s: expected DIRECTORY SOCKETS, got %q", processName, args)
	}
	count, err := strconv.Atoi(args[1])
	if err != nil || count < socketPacketLog || count > maxSockets {
		return fmt.Errorf("%s: %q sockets: expected %d or %d", processName, args[1], socketPacketLog, maxSockets)
	}
	debug.SetMemoryLimit(ProcessMemory / 2)
	logs, err := egresslog.Open(args[0])
	if err != nil {
		return err
	}
	if err := dropPrivileges(); err != nil {
		return err
	}
	c := &controller{ready: make(chan struct{})}
	for i := range count {
		c.sockets = append(c.sockets, firstSocketFD+i)
	}
	if c.filter, err = filter.New(logs, slog.New(slog.NewJSONHandler(os.Stderr, nil))); err != nil {
		return err
	}
	inputs, err := c.sockets.inputs()
	if err != nil {
		return err
	}
	failed := make(chan error, 2)
	go func() { failed <- c.serve() }()
	go func() {
		<-c.ready
		failed <- c.filter.Serve(context.Background(), inputs)
	}()
	return <-failed
}

// dropPrivileges switches to its own unprivileged user before the process parses network input. The switch also bars that user's other processes
// from tracing this one.
func dropPrivileges() error {
	err := errors.Join(syscall.Setgroups(nil), syscall.Setgid(guestnet.FilterUser), syscall.Setuid(guestnet.FilterUser), unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0))
	if _, _, errno := syscall.AllThreadsSyscall(unix.SYS_PRCTL, unix.PR_SET_NO_NEW_PRIVS, 1, 0); errno != 0 && errno != unix.ENOTSUP { // with cgo
		err = errors.Join(err, errno)
	}
	if err != nil {
		return fmt.Errorf("drop root privileges: %w", err)
	}
	return nil
}

// controller carries out the daemon's requests.
type controller struct {
	filter  *filter.Filter
	sockets sockets
	// ready is closed once the filter has its state.
	ready     chan struct{}
	readyOnce sync.Once
}

// serve serves one daemon after another.
func (c *controller) serve() error {
	// Listening again makes this process the peer whose ID a later daemon gets.
	if err := unix.Listen(controlFD, 8); err != nil {
		return fmt.Errorf("listen on the control socket: %w", err)
	}
	l, err := net.FileListener(os.NewFile(controlFD, controlSocket))
	if err != nil {
		return fmt.Errorf("listen on the control socket: %w", err)
	}
	for {
		conn, err := l.Accept()
		if err != nil {
			return fmt.Errorf("accept a daemon: %w", err)
		}
		if daemon, ok := conn.(*net.UnixConn); ok {
			c.serveDaemon(daemon)
		}
		_ = conn.Close() // the daemon has gone
	}
}

// serveDaemon handles requests until the connection ends.
func (c *controller) serveDaemon(conn *net.UnixConn) {
	if _, _, err := conn.WriteMsgUnix([]byte{protocolVersion}, unix.UnixRights(c.sockets...), nil); err != nil {
		return
	}
	for in, out := json.NewDecoder(conn), json.NewEncoder(conn); ; {
		var req request
		if in.Decode(&req) != nil || out.Encode(c.handle(&req)) != nil {
			return
		}
	}
}

func (c *controller) handle(req *request) response {
	switch {
	case req.Reset != nil:
		c.filter.Reset(req.Reset.Settings, req.Reset.Guests)
		c.readyOnce.Do(func() { close(c.ready) })
	case req.Put != nil:
		c.filter.Put(*req.Put)
	case req.Credentials != nil:
		c.filter.SetCredentials(req.Credentials.Guest, req.Credentials.Values)
	case req.Remove.IsValid():
		c.filter.Remove(req.Remove)
	case req.Log != nil:
		c.filter.Log(req.Log.Guest, req.Log.Entry)
	default:
		return response{Connections: c.filter.Connections()}
	}
	return response{}
}
