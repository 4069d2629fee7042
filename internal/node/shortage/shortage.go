// Package shortage stops the guests that exhaust a node's disk space or memory, and lets them continue afterwards.
//
// A Monitor polls both resources, and freezes the sandboxes and VMs that package pressure finds to be the cause. A frozen sandbox stays in
// the running state, and its Cause marks it. Freezing frees no memory, so the Monitor also pauses a sandbox of the project that has caused
// a shortage of memory, and requests its resume once it fits again.
//
// The package changes guests only through the interfaces Sandboxes and VMs. The goroutine of Monitor.Run owns all state but the queue of
// started guests and the set of actions in flight.
package shortage

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/node/checkpoint"
	"github.com/cloister-dev/cloister/internal/node/journal"
	"github.com/cloister-dev/cloister/internal/node/pressure"
)

const (
	reasonLowDisk = "its node is low on disk space"
	// maxStarted limits the started guests that wait to be measured.
	maxStarted = 1024
)

// Sandboxes are the sandboxes of a node. Freeze, Thaw and Pause wait for the operation in flight, and ignore a sandbox that no longer runs.
type Sandboxes interface {
	// Records returns the records of all sandboxes.
	Records() iter.Seq[journal.Record]
	Record(id types.SandboxID) (journal.Record, bool)
	// Measure returns what a sandbox's guest uses, and the guest's number, which changes when the sandbox is restored.
	Measure(id types.SandboxID) (f engine.Footprint, guest int, err error)
	// Interrupt cancels a build or a save, during which the guest would continue to run.
	Interrupt(id types.SandboxID, cause error)
	// Freeze ignores a sandbox that has another guest by now.
	Freeze(ctx context.Context, id types.SandboxID, guest int, cause types.Cause, reason string) error
	Thaw(ctx context.Context, id types.SandboxID) error
	// Pause saves a sandbox with its memory, unless the shortage of memory has ended during the wait.
	Pause(ctx context.Context, id types.SandboxID, reason string) error
	// RequestResume has the server resume a sandbox, because the server applies quotas and withdraws the replicas.
	RequestResume(id types.SandboxID)
}

// VMs measures the disks of a node's VMs, and stops their growth.
type VMs interface {
	// DiskUsage has a VM's ID in the place of a sandbox's.
	DiskUsage() []pressure.Usage
	// Freeze pauses a VM until Thaw. Both return immediately, and ignore a VM that is missing or busy.
	Freeze(id types.VMID)
	Thaw()
}

type checkpoints interface {
	List() []checkpoint.Manifest
	Get(id string) (checkpoint.Manifest, error)
}

// Config holds the dependencies of a Monitor. Only VMs may be nil.
type Config struct {
	Disk        *pressure.Disk
	Memory      *pressure.Memory
	Sandboxes   Sandboxes
	VMs         VMs
	Checkpoints checkpoints
	// MemoryChanged is called when a shortage of memory starts or ends. It must not block.
	MemoryChanged func()
	Log           *slog.Logger
}

// Monitor watches a node's disk space and memory.
type Monitor struct {
	cfg          Config
	disk, memory pressure.Tracker
	// footprints is the latest sample of the running guests.
	footprints map[types.SandboxID]engine.Footprint
	// pausing is the sandbox that was last paused for memory. pauseTried and resumeTried have the times of the recent attempts.
	pausing                 types.SandboxID
	pauseTried, resumeTried map[types.SandboxID]time.Time
	// noneFrozenAt is when no sandbox was last frozen for memory. resumedAt is the time of the last request to resume one.
	noneFrozenAt, resumedAt time.Time

	started chan types.SandboxID
	// busy has the sandboxes with an action in flight.
	busy    sync.Map
	actions sync.WaitGroup
}

// New returns a Monitor. It starts no goroutines.
func New(cfg Config) *Monitor {
	return &Monitor{cfg: cfg, pauseTried: map[types.SandboxID]time.Time{}, started: make(chan types.SandboxID, maxStarted)}
}

// Started has the monitor measure a guest that has just started to run. It does not block.
func (m *Monitor) Started(id types.SandboxID) {
	select {
	case m.started <- id:
	default: // its growth counts from its first sample
	}
}

// Run polls until ctx is done, and then waits for the actions in flight.
func (m *Monitor) Run(ctx context.Context) {
	defer m.actions.Wait()
	var relievedAt time.Time
	for {
		disk, memory := m.levels()
		at := time.Now()
		if m.disk.Due(disk, at) || m.memory.Due(memory, at) {
			m.stopCauses(ctx, disk, memory, at)
		}
		if at.Sub(relievedAt) >= reliefInterval {
			relievedAt = at
			m.relieve(ctx, disk, memory, at)
		}
		if !m.wait(ctx, min(disk.Interval(runtime.NumCPU()), memory.Interval(runtime.NumCPU()))) {
			return
		}
	}
}

// wait measures the guests that start until the delay has passed. It reports false if ctx is done first.
func (m *Monitor) wait(ctx context.Context, delay time.Duration) bool {
	timer := time.NewTimer(delay)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return false
		case <-timer.C:
			return true
		case id := <-m.started:
			if f, guest, err := m.cfg.Sandboxes.Measure(id); err == nil {
				m.disk.Start(pressure.Usage{ID: id, Guest: guest, Bytes: f.DiskBytes})
				m.memory.Start(pressure.Usage{ID: id, Guest: guest, Bytes: f.MemoryBytes})
			}
		}
	}
}

func (m *Monitor) levels() (disk, memory pressure.Level) {
	return m.cfg.Disk.GuestLevel(), m.cfg.Memory.Level()
}

// stopCauses samples the guests, and stops those that cause a shortage.
func (m *Monitor) stopCauses(ctx context.Context, disk, memory pressure.Level, at time.Time) {
	if m.cfg.Memory.SetShort(memory.Short()) {
		m.cfg.MemoryChanged()
	}
	onDisk, inMemory := m.measure()
	writers, allocators := onDisk.causes(&m.disk, m.cfg.Disk.Ledger, disk, at), inMemory.causes(&m.memory, m.cfg.Memory.Ledger, memory, at)
	disk, memory = m.levels()
	m.disk.Recheck(disk)
	m.memory.Recheck(memory)
	// If a shortage has ended during the sample, the causes include the projects that may use the reserve.
	if disk.Recovered() {
		writers = nil
	}
	if memory.Recovered() {
		allocators = nil
	}
	for _, u := range writers {
		if m.stop(ctx, u, types.CauseLowDisk, reasonLowDisk); m.cfg.VMs != nil {
			m.cfg.VMs.Freeze(types.VMID(u.ID)) // it ignores sandboxes
		}
	}
	for _, u := range allocators {
		m.stop(ctx, u, types.CauseLowMemory, types.ReasonLowMemory)
	}
}

// causes records the sample, and returns the sandboxes that must stop.
func (s *sample) causes(t *pressure.Tracker, g *pressure.Ledger, l pressure.Level, at time.Time) []pressure.Usage {
	g.Observe(s.projects)
	t.ByProject = g.Shared()
	return slices.DeleteFunc(t.Observe(l, s.sandboxes, at), func(u pressure.Usage) bool { return !l.Critical() && g.MayUseReserve(u.Project) })
}

// stop freezes a sandbox. A build fails instead, because it locks its sandbox until it ends.
func (m *Monitor) stop(ctx context.Context, u pressure.Usage, cause types.Cause, why string) {
	r, ok := m.cfg.Sandboxes.Record(u.ID)
	if !ok {
		return
	}
	text := fmt.Sprintf("%s, and sandbox %s, which has %d MiB, was taking more", why, u.ID, u.Bytes>>20)
	if cause == types.CauseLowDisk && len(r.Volumes) > 0 {
		var names []string
		for _, v := range r.Volumes {
			names = append(names, v.Name)
		}
		text += "; it may have filled one of its volumes: " + strings.Join(names, ", ")
	}
	m.cfg.Sandboxes.Interrupt(u.ID, errdefs.Unavailablef("%s", text))
	if r.BuildID != "" {
		m.cfg.Log.WarnContext(ctx, "build stopped", slog.String("build_id", r.BuildID), slog.String("reason", text))
		return
	}
	m.act(ctx, u.ID, func() error { return m.cfg.Sandboxes.Freeze(ctx, u.ID, u.Guest, cause, types.ReasonFrozen+text) })
}

// act calls do in the background, unless the sandbox has an earlier action in flight.
func (m *Monitor) act(ctx context.Context, id types.SandboxID, do func() error) {
	if _, inFlight := m.busy.LoadOrStore(id, true); inFlight {
		return
	}
	m.actions.Go(func() {
		defer m.busy.Delete(id)
		if err := do(); err != nil && ctx.Err() == nil && !errors.Is(err, errdefs.ErrNotFound) {
			m.cfg.Log.WarnContext(ctx, "sandbox not frozen, thawed or paused", slog.String("sandbox_id", string(id)), slog.Any("err", err))
		}
	})
}
