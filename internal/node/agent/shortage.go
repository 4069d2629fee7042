package agent

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/node/journal"
	"github.com/cloister-dev/cloister/internal/node/pressure"
)

// When the node is short of disk space or memory, it freezes the sandboxes that package pressure names, and thaws them afterwards. A frozen
// sandbox stays in the running state, and its Cause marks it. Freezing frees no memory, so the node also pauses a sandbox of
// the project that has caused the shortage.
const (
	reasonLowDisk = "its node is low on disk space"
	// reliefInterval is how often the node checks whether sandboxes can continue.
	reliefInterval = time.Second
	// pauseDelay is how long a sandbox is frozen for memory before the node pauses one. Evicting warm sandboxes may free enough.
	pauseDelay = 2 * time.Second
	// pauseRetry is the delay before the node tries again to pause the same sandbox.
	pauseRetry = time.Minute
	// wakeInterval is the minimum time between two requests to resume a sandbox, so that its memory counts for the next.
	wakeInterval = 10 * time.Second
)

type meteredFreezer interface {
	engine.Freezer
	engine.Meter
}

// vmDisks measures the disks of VMs, and stops their growth. A VM's ID takes the place of a sandbox's.
type vmDisks interface {
	DiskUsage() []pressure.Usage
	// Freeze pauses a VM until Thaw. Both return immediately, and ignore a VM that is missing or busy.
	Freeze(id types.VMID)
	Thaw()
}

// shortage is the state of watchShortage. Only its goroutine uses the fields, except busy.
type shortage struct {
	*Agent

	freezer      meteredFreezer
	disk, memory pressure.Tracker
	// footprints is the latest sample.
	footprints map[types.SandboxID]engine.Footprint
	// busy has the sandboxes with an action in flight.
	busy sync.Map
	// pausing is the sandbox that was last paused for memory. pauseTried and wakeTried have the recent attempts.
	pausing                      types.SandboxID
	pauseTried, wakeTried        map[types.SandboxID]time.Time
	relievedAt, starvedAt, woken time.Time
}

// watchShortage stops the sandboxes that would exhaust the node's disk or memory, until ctx is done.
func (a *Agent) watchShortage(ctx context.Context) {
	freezer, ok := a.guests.engine.(meteredFreezer)
	if !ok || a.cfg.Levels == nil {
		return
	}
	s := &shortage{Agent: a, freezer: freezer, pauseTried: map[types.SandboxID]time.Time{}}
	s.countVolumeOwners(ctx)
	for {
		disk, memory := a.cfg.Levels()
		at := time.Now()
		if s.disk.Due(disk, at) || s.memory.Due(memory, at) {
			s.stopCauses(ctx, disk, memory, at)
		}
		if at.Sub(s.relievedAt) >= reliefInterval {
			s.relievedAt = at
			s.relieve(disk, memory, at)
		}
		if !retry.Wait(ctx, min(disk.Interval(runtime.NumCPU()), memory.Interval(runtime.NumCPU()))) {
			return
		}
	}
}

// stopCauses samples the guests, and stops those that cause a shortage.
func (s *shortage) stopCauses(ctx context.Context, disk, memory pressure.Level, at time.Time) {
	if s.lowMemory.Swap(memory.Short()) != memory.Short() {
		s.wakeReconciler() // it evicts warm and resident guests
	}
	onDisk, inMemory := s.measure()
	writers, allocators := onDisk.causes(&s.disk, s.diskLedger, disk, at), inMemory.causes(&s.memory, s.memoryLedger, memory, at)
	if len(writers)+len(allocators) == 0 {
		return
	}
	disk, memory = s.cfg.Levels() // a shortage may have ended during the sample, and a ledger then spares nobody
	if disk.Recovered() {
		writers = nil
	}
	if memory.Recovered() {
		allocators = nil
	}
	for _, u := range writers {
		if s.stop(ctx, u, types.CauseLowDisk, reasonLowDisk); s.evacuator.vms != nil {
			s.evacuator.vms.Freeze(types.VMID(u.ID)) // it ignores sandboxes
		}
	}
	for _, u := range allocators {
		s.stop(ctx, u, types.CauseLowMemory, types.ReasonLowMemory)
	}
}

// causes records the sample, and returns the sandboxes that must stop.
func (c *consumers) causes(t *pressure.Tracker, g *pressure.Ledger, l pressure.Level, at time.Time) []pressure.Usage {
	g.Observe(c.projects)
	t.ByProject = g.Shared()
	return slices.DeleteFunc(t.Observe(l, c.sandboxes, at), func(u pressure.Usage) bool { return !l.Critical() && g.Spares(u.Project) })
}

// stop freezes a sandbox. A build fails instead, because it holds its sandbox's op.
func (s *shortage) stop(ctx context.Context, u pressure.Usage, cause types.Cause, why string) {
	in, ok := s.get(u.ID)
	if !ok {
		return
	}
	text := fmt.Sprintf("%s, and sandbox %s, which has %d MiB, was taking more", why, in.id, u.Bytes>>20)
	r := in.record()
	if cause == types.CauseLowDisk && len(r.Volumes) > 0 {
		var names []string
		for _, m := range r.Volumes {
			names = append(names, m.Name)
		}
		text += "; it may have filled one of its volumes: " + strings.Join(names, ", ")
	}
	build := r.BuildID
	if build != "" || in.saving.Load() { // the guest runs during parts of a save
		in.interrupt(errdefs.Unavailablef("%s", text))
	}
	if build != "" {
		s.log.WarnContext(ctx, "build stopped", slog.String("build_id", build), slog.String("reason", text))
		return
	}
	s.act(in, func(ctx context.Context, in *instance) error {
		if in.currentIncarnation() != u.Guest {
			return nil
		}
		return s.freeze(ctx, in, cause, types.ReasonFrozen+text)
	})
}

// act calls do in the background with the sandbox's op held, if the sandbox is still running then. It does nothing if an earlier action is
// in flight.
func (s *shortage) act(in *instance, do func(context.Context, *instance) error) {
	if _, taken := s.busy.LoadOrStore(in.id, true); taken {
		return
	}
	s.tasks.run(func(ctx context.Context) {
		defer s.busy.Delete(in.id)
		if in.lock(ctx) != nil {
			return
		}
		defer s.release(in)
		if in.record().State != types.StateRunning || !in.alive() {
			return
		}
		if err := do(ctx, in); err != nil && ctx.Err() == nil && !isNotFound(err) {
			s.log.WarnContext(ctx, "sandbox not frozen, thawed or paused", slog.String("sandbox_id", string(in.id)), slog.Any("err", err))
		}
	})
}

// freeze stops the guest before it writes the record, which can take seconds on a busy disk.
//
// Preconditions: the caller holds in.op.
func (s *shortage) freeze(ctx context.Context, in *instance, cause types.Cause, reason string) error {
	call, cancel := context.WithTimeout(ctx, s.cfg.StopTimeout)
	defer cancel()
	err := s.freezer.Freeze(call, in.id)
	r := in.record()
	if isNotFound(err) || r.Frozen() {
		return err
	}
	s.log.WarnContext(ctx, "sandbox frozen", slog.String("sandbox_id", string(in.id)), slog.String("reason", reason))
	r.Cause, r.Reason, r.FrozenAt = cause, reason, now() // also after an error, which may have left the guest frozen
	if perr := s.apply(ctx, in, r, transition{event: "frozen", level: "warn", line: "sandbox " + reason}); perr != nil {
		in.set(&r) // so that it is thawed
		return perr
	}
	return err
}

// thaw lets a frozen sandbox continue.
//
// Preconditions: the caller holds in.op.
func (s *shortage) thaw(ctx context.Context, in *instance) error {
	r := in.record()
	if !r.Frozen() {
		return nil
	}
	call, cancel := context.WithTimeout(ctx, s.cfg.StopTimeout)
	defer cancel()
	if err := s.guests.engine.Thaw(call, in.id); err != nil {
		return err
	}
	const text = "its node has enough disk space and memory again"
	s.log.InfoContext(ctx, "sandbox thawed", slog.String("sandbox_id", string(in.id)))
	r.Cause, r.Reason = "", ""
	return s.apply(ctx, in, r, transition{event: "thawed", message: text, line: "sandbox thawed: " + text})
}

// stayFrozen freezes the guest of a frozen sandbox again, which a save has thawed. After a failure, watchShortage notices its growth.
//
// Preconditions: the caller holds in.op.
func (gs *guests) stayFrozen(ctx context.Context, in *instance) {
	freezer, ok := gs.engine.(engine.Freezer)
	if r := in.record(); !ok || !r.Frozen() {
		return
	}
	if err := freezer.Freeze(ctx, in.id); err != nil {
		gs.log.WarnContext(ctx, "sandbox not frozen after its save", slog.String("sandbox_id", string(in.id)), slog.Any("err", err))
	}
}

// relieve lets sandboxes continue once their shortage is over, and frees memory for those that are frozen.
func (s *shortage) relieve(disk, memory pressure.Level, at time.Time) {
	if s.evacuator.vms != nil && disk.Recovered() {
		s.evacuator.vms.Thaw()
	}
	starved := false
	var waiting []journal.Record
	for _, in := range s.instances() {
		r := in.record()
		forMemory := r.Cause == types.CauseLowMemory
		switch {
		case r.AwaitsMemory():
			waiting = append(waiting, r)
		case !r.Frozen():
		case forMemory && memory.Recovered(), !forMemory && disk.Recovered():
			s.act(in, s.thaw)
		case forMemory:
			starved = true
		}
	}
	if !starved {
		s.starvedAt = at
		clear(s.pauseTried)
		s.wakeOldest(waiting, memory, at)
	} else if at.Sub(s.starvedAt) >= pauseDelay {
		s.pauseCause(disk, at)
	}
}

// suspect is a running sandbox that the node could pause for memory.
type suspect struct {
	in *instance
	// charge is that of its project. frozen is 1 if it is frozen for memory.
	charge, frozen, bytes int64
}

// suspects returns the sandboxes whose checkpoint fits on the disk, of the project with the highest charge and of those that are frozen.
func (s *shortage) suspects(disk pressure.Level, at time.Time) (all []suspect) {
	frozen, highest := map[types.Project]bool{}, int64(1)
	for id, f := range s.footprints {
		in, ok := s.get(id)
		if !ok {
			continue
		}
		r := in.record()
		c := suspect{in: in, charge: s.memoryLedger.Charge(r.Project), bytes: f.MemoryBytes}
		if highest = max(highest, c.charge); r.Frozen() && r.Cause == types.CauseLowMemory {
			frozen[r.Project], c.frozen = true, 1
		}
		fits := disk.Free-f.MemoryBytes-f.DiskBytes >= disk.Floor
		if fits && c.bytes > 0 && r.State == types.StateRunning && at.Sub(s.pauseTried[id]) >= pauseRetry {
			all = append(all, c)
		}
	}
	return slices.DeleteFunc(all, func(c suspect) bool { return c.charge < highest && !frozen[c.in.record().Project] })
}

// pauseCause pauses one suspect, unless such a pause is in flight: by its project's charge, then a frozen one, then the largest.
func (s *shortage) pauseCause(disk pressure.Level, at time.Time) {
	all := s.suspects(disk, at)
	if _, inFlight := s.busy.Load(s.pausing); inFlight || len(all) == 0 {
		return
	}
	c := slices.MaxFunc(all, func(x, y suspect) int {
		return cmp.Or(cmp.Compare(x.charge, y.charge), cmp.Compare(x.frozen, y.frozen), cmp.Compare(x.bytes, y.bytes))
	})
	s.pausing, s.pauseTried[c.in.id] = c.in.id, at
	reason := fmt.Sprintf("%s, and sandbox %s, whose project was taking more, had %d MiB; it resumes when that much is free", types.ReasonLowMemory, c.in.id, c.bytes>>20)
	s.act(c.in, func(ctx context.Context, in *instance) error {
		if _, memory := s.cfg.Levels(); memory.Recovered() { // the previous pause has just ended
			return nil
		}
		return s.saver.pause(ctx, in, types.CheckpointMemory, types.CauseLowMemory, reason)
	})
}

// wakeOldest has the server resume one sandbox that fits into memory again. The server applies quotas and withdraws the replicas.
func (s *shortage) wakeOldest(waiting []journal.Record, memory pressure.Level, at time.Time) {
	if at.Sub(s.woken) < wakeInterval {
		return
	}
	waiting = slices.DeleteFunc(waiting, func(r journal.Record) bool {
		m, err := s.saves.Get(r.Checkpoint)
		return err != nil || !memory.Fits(m.MemoryBytes)
	})
	if len(waiting) == 0 {
		return
	}
	oldest := slices.MinFunc(waiting, func(x, y journal.Record) int { // one that the server rejects must not block the others
		return cmp.Or(s.wakeTried[x.ID].Compare(s.wakeTried[y.ID]), x.PausedAt.Compare(y.PausedAt))
	})
	tried := map[types.SandboxID]time.Time{}
	for i := range waiting {
		tried[waiting[i].ID] = s.wakeTried[waiting[i].ID]
	}
	s.woken, s.wakeTried, tried[oldest.ID] = at, tried, at
	ids := append(s.takeWakes(), string(oldest.ID))
	s.wakes.Store(&ids)
	s.wakeReporters()
}
