package sentrymain

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/signal"
	"sync"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/log"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/ipc"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/mounts"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/sentryproto"
	"github.com/cloister-dev/cloister/internal/lib/closefds"
)

// maybeRunLauncher runs the launcher until the daemon disconnects and then exits, if this process was started as one.
func maybeRunLauncher() {
	if os.Args[0] != sentryproto.LauncherName || len(os.Args) != 1 {
		return
	}
	_ = os.WriteFile("/proc/self/comm", []byte(sentryproto.LauncherName), 0) // otherwise the name is a descriptor number
	log.SetLevel(log.Warning)
	err := closefds.UpTo(closefds.First)
	if err == nil {
		err = runLauncher()
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		unix.Exit(1)
	}
	unix.Exit(0)
}

func runLauncher() error {
	conn, err := ipc.Conn(closefds.First)
	if err != nil {
		return err
	}
	// A sentry locks pages briefly to allocate many at once, and cannot raise the limit itself.
	_ = unix.Setrlimit(unix.RLIMIT_MEMLOCK, &unix.Rlimit{Cur: unix.RLIM_INFINITY, Max: unix.RLIM_INFINITY}) // it has a slower way too
	// A sentry inherits the size of the descriptor table. Growing it later would wait for an RCU grace period, which takes over 10 ms.
	_, _ = unix.FcntlInt(0, unix.F_DUPFD_CLOEXEC, highDescriptor) // only an optimization
	sentries, servers := &children{statuses: map[int]unix.WaitStatus{}}, mounts.NewServers("/proc/self/exe")
	exits := make(chan os.Signal, 1)
	signal.Notify(exits, unix.SIGCHLD) // before the first child can exit
	go sentries.watch(exits)
	for {
		c := &startCall{sentries: sentries, servers: servers}
		files, err := ipc.Receive(conn, &c.StartRequest)
		if err != nil || len(files) == 0 {
			return nil //nolint:nilerr // the daemon has disconnected
		}
		go func() {
			defer closefds.All(files)
			back, err := net.FileConn(files[0])
			if err != nil {
				return // the daemon detects the missing response
			}
			defer func() { _ = back.Close() }()                     // the response is already sent
			_ = ipc.Send(back.(*net.UnixConn), c.handle(files[1:])) //nolint:errcheck // created by ipc.Pair; the daemon detects a missing response
		}()
	}
}

// startCall is a request and the launcher's state.
type startCall struct {
	sentryproto.StartRequest
	sentries *children
	servers  *mounts.Servers
}

func (c *startCall) handle(files []*os.File) *sentryproto.StartResponse {
	if c.Ended != 0 {
		return &sentryproto.StartResponse{Status: c.sentries.take(c.Ended)}
	}
	if c.Keep != nil || len(c.Dirs) > 0 {
		pid, err := c.serveDirs(files)
		if err != nil {
			return &sentryproto.StartResponse{Err: err.Error()}
		}
		return &sentryproto.StartResponse{Server: pid}
	}
	s, err := spawn(&c.StartRequest, files)
	if err != nil {
		return &sentryproto.StartResponse{Err: err.Error()}
	}
	return &sentryproto.StartResponse{Sandbox: s}
}

// children reaps the launcher's children and stores their exit statuses until they are requested. It is safe for concurrent use.
type children struct {
	mu       sync.Mutex
	statuses map[int]unix.WaitStatus
}

// maxStatuses limits the stored exit statuses.
const maxStatuses = 4096

func (c *children) watch(exits <-chan os.Signal) {
	for range exits {
		c.mu.Lock()
		c.reap()
		c.mu.Unlock()
	}
}

// take removes and returns the exit status of a process, or nil if it is unknown.
func (c *children) take(pid int) *unix.WaitStatus {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.reap() // SIGCHLD may not have been handled yet
	ws, known := c.statuses[pid]
	if !known {
		return nil
	}
	delete(c.statuses, pid)
	return &ws
}

// reap collects all exited children. The caller holds c.mu.
func (c *children) reap() {
	for {
		var ws unix.WaitStatus
		pid, err := unix.Wait4(-1, &ws, unix.WNOHANG, nil)
		if errors.Is(err, unix.EINTR) {
			continue
		}
		if err != nil || pid <= 0 {
			return
		}
		if len(c.statuses) >= maxStatuses {
			clear(c.statuses)
		}
		c.statuses[pid] = ws
	}
}

// serveDirs handles a request for a mount server, or for the number of prestarted ones.
func (c *startCall) serveDirs(files []*os.File) (pid int, err error) {
	if c.Keep != nil {
		return 0, c.servers.Keep(*c.Keep)
	}
	if len(files) < len(c.Dirs)+c.Locks {
		return 0, fmt.Errorf("%d files for %d directories and %d locks", len(files), len(c.Dirs), c.Locks)
	}
	rest := files[len(c.Dirs):]
	r := &mounts.Request{Dirs: c.Dirs, Socks: files[:len(c.Dirs)], Locks: rest[:c.Locks], Tasks: rest[c.Locks:]}
	err = c.servers.Serve(r)
	return r.PID, err
}
