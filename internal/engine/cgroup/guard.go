package cgroup

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"
)

const (
	// guardName is the name of the process that restores the guests' own weights if the daemon dies or hangs during their turns.
	guardName = "cloister-cpu-guard"
	// guardTimeout is how long the guard waits for a heartbeat.
	guardTimeout = 3 * time.Second
	// The bytes that the daemon sends to the guard.
	heartbeat, dismissal = '.', '!'

	// contentionFile is in the runtime directory. Its only byte is 1 while the node is contended.
	contentionFile = "contended"
)

// guard is the daemon's handle of that process.
type guard struct {
	input  io.WriteCloser
	exited chan struct{}
	beatAt time.Time
}

func (c *Manager) startGuard(program string) (*guard, error) {
	cmd := exec.Command(program) //nolint:gosec,noctx // this binary or the sentry; it exits when its input closes
	cmd.Args, cmd.Env = []string{guardName, c.parent, c.root}, []string{"GOMAXPROCS=1"}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // a signal to the daemon's process group must not reach it
	input, err := cmd.StdinPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return nil, fmt.Errorf("start %s: %w", guardName, err)
	}
	g := &guard{input: input, exited: make(chan struct{}), beatAt: time.Now()}
	go func() {
		defer close(g.exited)
		_ = cmd.Wait() // the next heartbeat finds it gone
	}()
	return g, nil
}

// beat sends a heartbeat. It reports false if the guard may have restored the weights.
func (g *guard) beat() bool {
	_, err := g.input.Write([]byte{heartbeat})
	timely := time.Since(g.beatAt) < guardTimeout
	g.beatAt = time.Now()
	return err == nil && timely
}

// stop returns when the guard writes no more weights.
func (g *guard) stop() {
	_, _ = g.input.Write([]byte{dismissal}) // it may have exited
	select {
	case <-g.exited:
	case <-time.After(guardTimeout):
	}
}

// MaybeGuard runs the guard and exits, if this process was started as one. Otherwise it returns immediately.
func MaybeGuard() {
	if len(os.Args) != 3 || os.Args[0] != guardName {
		return
	}
	signal.Ignore(unix.SIGTERM, unix.SIGINT, unix.SIGHUP) // whatever stops the daemon
	if awaitDismissal() {
		unix.Exit(0)
	}
	mounts, _ := mountinfo.GetMounts(nil) // findLayout rejects an empty list
	l, err := findLayout(mounts)
	if err != nil {
		unix.Exit(1)
	}
	c := &Manager{parent: os.Args[1], root: os.Args[2], layout: l}
	c.resetWeights()
	c.markContended(false)
	unix.Exit(0)
}

// awaitDismissal reads heartbeats from standard input. It reports false if they stop.
func awaitDismissal() bool {
	for {
		ready, err := unix.Poll([]unix.PollFd{{Fd: 0, Events: unix.POLLIN}}, int(guardTimeout.Milliseconds()))
		if err == unix.EINTR {
			continue
		}
		var got [1]byte
		if ready > 0 {
			_, _ = unix.Read(0, got[:]) // EOF leaves it 0
		}
		if got[0] != heartbeat {
			return got[0] == dismissal
		}
	}
}

// markContended tells the sentries whether the node is contended.
func (c *Manager) markContended(contended bool) {
	f, err := os.OpenFile(filepath.Join(c.root, contentionFile), os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return // the sentries are only less efficient
	}
	flag := []byte{0}
	if contended {
		flag[0] = 1
	}
	_, _ = f.Write(flag) // as above
	_ = f.Close()        // as above
}

// OpenContention opens the file that IsContended reads. Schedule creates it.
func (c *Manager) OpenContention() (*os.File, error) {
	return os.Open(filepath.Join(c.root, contentionFile))
}

// IsContended reports whether guests compete for the node's CPUs. fd is from OpenContention.
func IsContended(fd int) bool {
	var flag [1]byte
	_, _ = unix.Pread(fd, flag[:], 0) // an error leaves it 0
	return flag[0] == 1
}
