package gvisor

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/signal"
	"sync"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/log"
	"gvisor.dev/gvisor/runsc/config"
	"gvisor.dev/gvisor/runsc/flag"
	runsc "gvisor.dev/gvisor/runsc/sandbox"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/ipc"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/mounts"
	"github.com/cloister-dev/cloister/internal/lib/closefds"
)

// launcherName is the launcher's process name. It has the maximum length of 15 bytes.
const launcherName = "cloister-launch"

// maybeRunLauncher runs the launcher until the daemon disconnects and then exits, if this process was started as one.
func maybeRunLauncher() {
	if os.Args[0] != launcherName || len(os.Args) != 1 {
		return
	}
	_ = os.WriteFile("/proc/self/comm", []byte(launcherName), 0) // otherwise the name is a descriptor number
	log.SetLevel(log.Warning)
	err := closefds.UpTo(firstPassed)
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
	conn, err := ipc.Conn(firstPassed)
	if err != nil {
		return err
	}
	hookFileServer()
	sentries, servers := &children{statuses: map[int]unix.WaitStatus{}}, mounts.NewServers("/proc/self/exe")
	go sentries.watch()
	for {
		c := &startCall{sentries: sentries, servers: servers}
		files, err := ipc.Receive(conn, &c.startRequest)
		if err != nil || len(files) == 0 {
			return nil //nolint:nilerr // the daemon has disconnected
		}
		go func() {
			defer closefds.All(files)
			back, err := net.FileConn(files[0])
			if err != nil {
				return // the daemon detects the missing response
			}
			defer func() { _ = back.Close() }()       // so are write errors
			c.back = back.(*net.UnixConn)             //nolint:errcheck // created by ipc.Pair
			_ = ipc.Send(c.back, c.handle(files[1:])) // the daemon detects a missing response
		}()
	}
}

// startCall is a request and the socket for its response.
type startCall struct {
	startRequest
	back     *net.UnixConn
	sentries *children
	servers  *mounts.Servers
}

func (c *startCall) handle(files []*os.File) *startResponse {
	if c.Ended != 0 {
		return &startResponse{Status: c.sentries.take(c.Ended)}
	}
	if c.Keep != nil || len(c.Dirs) > 0 {
		pid, err := c.serveDirs(files)
		if err != nil {
			return &startResponse{Err: err.Error()}
		}
		return &startResponse{Server: pid}
	}
	starts.Store(c.Bundle, c)
	defer starts.Delete(c.Bundle)
	s, err := c.create(files)
	if err != nil {
		return &startResponse{Err: err.Error()}
	}
	return &startResponse{Sandbox: s}
}

// serve implements fileProvider. It passes the socket to the daemon, which has the checkpoint.
func (c *startCall) serve(sock uintptr) error {
	fd, err := unix.FcntlInt(sock, unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return err
	}
	f := os.NewFile(uintptr(fd), "server")
	defer func() { _ = f.Close() }() // the daemon has a duplicate
	if err := ipc.Send(c.back, &startResponse{Serve: true}, f); err != nil {
		return fmt.Errorf("request the checkpoint: %w", err)
	}
	var served startResponse
	if _, err := ipc.Receive(c.back, &served); err != nil {
		return fmt.Errorf("request the checkpoint: %w", err)
	}
	if served.Err != "" {
		return errors.New(served.Err)
	}
	return nil
}

// children reaps the launcher's children and stores their exit statuses until they are requested. It is safe for concurrent use.
type children struct {
	mu       sync.Mutex
	statuses map[int]unix.WaitStatus
}

// maxStatuses limits the stored exit statuses.
const maxStatuses = 4096

func (c *children) watch() {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, unix.SIGCHLD)
	for range signals {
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

func (r *startRequest) create(files []*os.File) (*runsc.Sandbox, error) {
	first := 1 + len(r.Mounts)
	want := first + len(r.Numbers)
	if r.Group {
		want++
	}
	if len(files) != want {
		return nil, fmt.Errorf("got %d files for a sentry, expected %d", len(files), want)
	}
	conf, err := parseConf(r.Flags)
	if err != nil {
		return nil, fmt.Errorf("read the configuration: %w", err)
	}
	args := &runsc.Args{
		ID: r.ID, Spec: r.Spec, BundleDir: r.Bundle, FSRestoreImagePath: r.FromFiles, PassFiles: map[int]*os.File{},
		IOFiles: files[1:first], GoferFilestoreFiles: files[:1], GoferMountConfs: r.Mounts,
	}
	for i, number := range r.Numbers {
		args.PassFiles[number] = files[first+i]
	}
	if r.Group {
		args.CloneIntoCgroupFD = files[want-1]
	}
	s, err := startSentry(conf, args)
	if err != nil {
		return nil, err
	}
	if err := unmountProc(s.Getpid()); err != nil {
		return nil, fmt.Errorf("unmount /proc of the sentry: %w", err)
	}
	return s, nil
}

// unmountProc unmounts /proc in the mount namespace of a sentry, which has dropped the capability to do so.
func unmountProc(pid int) error {
	ns, err := os.Open(fmt.Sprintf("/proc/%d/ns/mnt", pid))
	if err != nil {
		return err
	}
	defer func() { _ = ns.Close() }() // read-only
	return mounts.Within(ns, func() error { return unix.Unmount("/proc", unix.MNT_DETACH) })
}

// parseConf reads gVisor's configuration from its flags.
func parseConf(flags []string) (*config.Config, error) {
	fs := flag.NewFlagSet("gvisor", flag.ContinueOnError)
	config.RegisterFlags(fs)
	if err := fs.Parse(flags); err != nil {
		return nil, err
	}
	return config.NewFromFlags(fs)
}
