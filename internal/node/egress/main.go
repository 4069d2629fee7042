package egress

import (
	"context"
	"crypto/x509"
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

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/lib/confine"
	"github.com/cloister-dev/cloister/internal/node/egress/egresslog"
	"github.com/cloister-dev/cloister/internal/node/egress/filter"
)

const (
	// processName is argv[0] of the filter's process.
	processName = "cloister-egress"
	// ProcessMemory is that process's memory limit in bytes, including its socket buffers.
	ProcessMemory = 1 << 30
	// memoryBudget leaves space for garbage, and for the growth between two measurements.
	memoryBudget = ProcessMemory * 7 / 16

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
	_, _ = x509.SystemCertPool() // it caches the host's CAs, whose files become unreachable
	if err := confine.Enter(confine.EgressUser, args[0]); err != nil {
		return err
	}
	logs, err := egresslog.Open(confine.DataDir)
	if err != nil {
		return err
	}
	c := &controller{ready: make(chan struct{})}
	for i := range count {
		c.sockets = append(c.sockets, firstSocketFD+i)
	}
	if c.filter, err = filter.New(logs, slog.New(slog.NewJSONHandler(os.Stderr, nil)), memoryBudget); err != nil {
		return err
	}
	inputs, err := c.sockets.inputs()
	if err := errors.Join(err, allowedCalls().Install()); err != nil {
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

// allowedCalls permits the logs and IP sockets. Other sockets would reach the host's services, because the filter shares its network.
func allowedCalls() confine.Filter {
	return confine.Runtime().Allow(
		unix.SYS_ACCEPT4, unix.SYS_CONNECT, unix.SYS_SHUTDOWN, unix.SYS_RECVFROM, unix.SYS_RECVMSG, unix.SYS_SENDTO, unix.SYS_SENDMSG,
		unix.SYS_GETSOCKNAME, unix.SYS_GETPEERNAME, unix.SYS_GETSOCKOPT, unix.SYS_SETSOCKOPT,
		unix.SYS_OPENAT, unix.SYS_NEWFSTATAT, unix.SYS_RENAMEAT, unix.SYS_RENAMEAT2,
	).
		AllowWith(unix.SYS_SOCKET, 0, unix.AF_INET).
		AllowWith(unix.SYS_LISTEN, 0, controlFD).
		AllowWith(unix.SYS_IOCTL, 1, unix.SIOCINQ, unix.SIOCOUTQ)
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
