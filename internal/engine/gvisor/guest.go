package gvisor

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/sentryproto"
)

// record is what a later daemon needs to adopt a guest. Writing it is the last step of a start.
type record struct {
	PID         int       `json:"pid"`
	StartTicks  uint64    `json:"start_ticks"`
	StartedAt   time.Time `json:"started_at"`
	MemoryBytes int64     `json:"memory_bytes"`
	// GroupBytes is the limit of its cgroup; 0 in records of earlier versions.
	GroupBytes int64 `json:"group_bytes,omitempty"`
	// Limits and Hostname are copied into the guest's checkpoints.
	Limits   types.Resources `json:"limits"`
	Hostname string          `json:"hostname"`
	// Version is the gVisor version of the sentry; empty in records of 0.1 and 0.2.
	Version string `json:"version,omitempty"`
	// Driver is the version of the GPU driver; empty for a guest without GPUs.
	Driver string `json:"driver,omitempty"`
	// KVM means that the sentry uses gVisor's KVM platform.
	KVM bool `json:"kvm,omitempty"`
	// Device and Inode identify the guest's disk file.
	Device uint64 `json:"device"`
	Inode  uint64 `json:"inode"`
}

// guest is the in-memory state of a guest whose start has completed.
type guest struct {
	id     types.SandboxID
	bundle string
	rec    record
	proc   *process // nil if it had exited before it was adopted

	mu   sync.Mutex
	exit *engine.Exit // set once the exit is observed
	// stopped means that Stop killed it.
	stopped bool
	// diskFD is the sentry's descriptor of the guest's disk, or -1 until it has been looked up.
	diskFD int

	loan limitLoan
	// lastMapped is the MappedBytes of the last Stats.
	lastMapped atomic.Int64

	noticing sync.Mutex // held while Killed waits
	notices  *noticeReader
}

// bundle returns the runtime directory of a guest.
func (e *Engine) bundle(id types.SandboxID) string { return e.guests.Dir(id) }

// socket returns the path of a guest's control socket.
func (e *Engine) socket(id types.SandboxID) string {
	return sentryproto.SocketPath(e.cfg.Root, string(id))
}

// adopt reattaches to a guest that an earlier daemon started.
func (e *Engine) adopt(id types.SandboxID, rec record) (*guest, error) {
	g := &guest{id: id, bundle: e.bundle(id), rec: rec, diskFD: -1}
	p, err := openProcess(rec.PID, rec.StartTicks)
	switch {
	case errors.Is(err, unix.ESRCH):
	case err != nil:
		return nil, fmt.Errorf("open sentry of %s: %w", id, err)
	default:
		g.proc = p
	}
	e.resumeLoan(g)
	return g, nil
}

// running reports whether the guest's sentry is alive.
func (g *guest) running() bool { return g.proc != nil && !g.proc.Ended() }

// pid returns the guest's host process, or 0 if it has exited.
func (g *guest) pid() int {
	if !g.running() {
		return 0
	}
	return g.proc.PID
}

// finish records a guest's exit once and returns it. The sentry must have exited, and its cgroup must still exist.
func (g *guest) finish(e *Engine) engine.Exit {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.exit != nil {
		return *g.exit
	}
	var s status
	if g.proc != nil {
		s = g.proc.reap()
		g.proc.Close()
	}
	end := describe(s, g.stopped, e.cgroups.OOMKills(g.id) > 0, g.rec.MemoryBytes)
	if end.OOM && !e.cgroups.ReachedLimit(g.id) {
		end.Reason = "out of memory: the node's sandboxes exceeded their shared memory budget, and this one was killed below its own limit of " +
			types.FormatBytes(g.rec.MemoryBytes)
	}
	if !g.stopped && !end.OOM && (!s.known || s.wait.Signaled() || s.wait.ExitStatus() >= 2) {
		if reason, crashed := e.failure(g.id); reason != "" {
			end.Code, end.Reason, end.Crashed = -1, reason, crashed
		}
	}
	end.At = time.Now()
	g.exit = &end
	return end
}

// describe converts a sentry's exit status into an Exit. A sentry exits with the code of the guest's first process, or with 128 plus the
// number of the signal that killed that process.
func describe(s status, stopped, killed bool, limit int64) engine.Exit {
	clean := s.known && s.wait.Exited()
	switch {
	case stopped:
		return engine.Exit{Code: -1, Reason: "stopped"}
	case killed && !clean:
		return engine.Exit{Code: -1, OOM: true, Reason: "out of memory: the limit is " + types.FormatBytes(limit)}
	case clean:
		code := s.wait.ExitStatus()
		return engine.Exit{Code: code, Reason: fmt.Sprintf("its first process exited with code %d", code)}
	case s.known && s.wait.Signaled():
		return engine.Exit{Code: -1, Reason: fmt.Sprintf("the sentry was killed by signal %d (%s)", s.wait.Signal(), s.wait.Signal())}
	}
	return engine.Exit{Code: -1, Reason: "it exited while the daemon was not monitoring it: the exit status is unknown"}
}
