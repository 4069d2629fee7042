package container

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/cgroup"
	"github.com/cloister-dev/cloister/internal/engine/guestdisk"
	"github.com/cloister-dev/cloister/internal/lib/pidfd"
)

// record is what a later daemon needs to adopt a guest.
type record struct {
	PID int `json:"pid"`
	// StartTicks and Boot distinguish the process from a later one with the same PID.
	StartTicks uint64          `json:"start_ticks"`
	Boot       string          `json:"boot"`
	Limits     types.Resources `json:"limits"`
	IDs        idRange         `json:"id_range"`
	// Device is the loop device of the guest's disk.
	Device string `json:"device"`
	// RecordsMounts means that each of its volumes has a mountRecord. It is false for a guest that started before 0.5.
	RecordsMounts bool `json:"records_mounts,omitempty"`
}

// guest is the in-memory state of a container.
type guest struct {
	id      types.SandboxID
	rec     record
	cgroups *cgroup.Runtime
	// proc is the first process. It is nil if that had exited before it was adopted. child means that this process must reap it.
	proc  *pidfd.Process
	child bool
	// stopped means that Stop killed it.
	stopped atomic.Bool
	// oomKills is the number of OOM kills that Killed has reported.
	oomKills atomic.Int64
	// exited is closed once exit is set.
	exited chan struct{}
	exit   engine.Exit
}

const unknownExit = "it exited after a restart of the daemon: the exit status is unknown"

func (e *Engine) newGuest(id types.SandboxID, rec record) *guest {
	return &guest{id: id, rec: rec, cgroups: e.cgroups, exited: make(chan struct{})}
}

// adopt reattaches to a guest that an earlier daemon started.
func (e *Engine) adopt(id types.SandboxID, rec record) (*guest, error) {
	g := e.newGuest(id, rec)
	if rec.Boot == e.boot {
		var err error
		if g.proc, err = pidfd.Open(rec.PID, rec.StartTicks); err != nil && !errors.Is(err, unix.ESRCH) {
			return nil, fmt.Errorf("open process of %s: %w", id, err)
		}
	}
	e.ranges.reserve(rec.IDs)
	if g.proc == nil {
		g.exit = engine.Exit{Code: -1, Reason: unknownExit, At: time.Now()}
		close(g.exited)
		return g, nil
	}
	g.oomKills.Store(e.cgroups.OOMKills(id))
	_ = e.cgroups.SetCPUs(id, e.cpus.assign(id, cpuCount(rec.Limits))) // otherwise it keeps its previous CPUs
	e.cpus.started(id)
	g.watch()
	return g, nil
}

// running reports whether the guest's first process is alive.
func (g *guest) running() bool { return g.proc != nil && !g.proc.Ended() }

// pid returns the guest's first process, or 0 if it has exited.
func (g *guest) pid() int {
	if !g.running() {
		return 0
	}
	return g.proc.PID
}

// findRunning returns ErrNotFound also for a guest that has exited.
func (e *Engine) findRunning(id types.SandboxID) (*guest, error) {
	g, err := e.guests.Find(id)
	if err == nil && !g.running() {
		return nil, engine.NotRunning(id)
	}
	return g, err
}

// watch records the guest's exit.
func (g *guest) watch() {
	go func() {
		_ = g.proc.Wait(context.Background()) // returns only when the process exits
		var status *unix.WaitStatus
		if g.child {
			status = new(reap(g.proc.PID))
		}
		g.exit = g.describe(status)
		g.exit.At = time.Now()
		g.proc.Close()
		close(g.exited)
	}()
}

// reap waits for a child of this process.
func reap(pid int) (status unix.WaitStatus) {
	for {
		if _, err := unix.Wait4(pid, &status, 0, nil); !errors.Is(err, unix.EINTR) {
			return status
		}
	}
}

// describe converts the status of the first process, which is nil if it is unknown, into an Exit.
func (g *guest) describe(status *unix.WaitStatus) engine.Exit {
	oom := (status == nil || status.Signaled() && status.Signal() == unix.SIGKILL) && g.cgroups.OOMKills(g.id) > g.oomKills.Load()
	switch {
	case g.stopped.Load():
		return engine.Exit{Code: -1, Reason: "stopped"}
	case oom && g.cgroups.ReachedLimit(g.id):
		return engine.Exit{Code: -1, OOM: true, Reason: "out of memory: the limit is " + types.FormatBytes(g.rec.Limits.MemoryBytes)}
	case oom:
		return engine.Exit{Code: -1, OOM: true, Reason: "its node ran out of memory"}
	case status == nil:
		return engine.Exit{Code: -1, Reason: unknownExit}
	case status.Exited():
		return engine.Exit{Code: status.ExitStatus(), Reason: fmt.Sprintf("its first process exited with code %d", status.ExitStatus())}
	}
	return engine.Exit{Code: -1, Reason: fmt.Sprintf("its first process was killed by signal %d (%s)", status.Signal(), status.Signal())}
}

// List implements engine.Engine.
func (e *Engine) List(ctx context.Context) ([]engine.Guest, error) {
	return e.guests.List(ctx, (*guest).pid)
}

// Wait implements engine.Engine.
func (e *Engine) Wait(ctx context.Context, id types.SandboxID) (engine.Exit, error) {
	g, err := e.guests.Find(id)
	if err != nil {
		return engine.Exit{}, err
	}
	select {
	case <-g.exited:
		return g.exit, nil
	case <-ctx.Done():
		return engine.Exit{}, fmt.Errorf("wait for %s: %w", id, ctx.Err())
	}
}

// Stats implements engine.Engine.
func (e *Engine) Stats(_ context.Context, id types.SandboxID) (engine.Stats, error) {
	if _, err := e.guests.Find(id); err != nil {
		return engine.Stats{}, err
	}
	s := e.cgroups.Groups().Usage(string(id))
	if disk, err := os.Open(e.diskPath(id)); err == nil {
		s.DiskBytes = guestdisk.Allocated(disk)
		_ = disk.Close() // read-only
	}
	return s, nil
}

// Footprint implements engine.Meter.
func (e *Engine) Footprint(id types.SandboxID) (engine.Footprint, error) {
	s, err := e.Stats(context.Background(), id)
	if err != nil {
		return engine.Footprint{}, err
	}
	f := engine.Footprint{MemoryBytes: s.MemoryBytes, DiskBytes: s.DiskBytes}
	for _, pid := range e.cgroups.PIDs(id) { // the counter of a process includes the children that it has reaped
		f.WrittenBytes += engine.WrittenBytes(pid)
	}
	return f, nil
}
