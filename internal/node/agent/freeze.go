package agent

import (
	"context"
	"iter"
	"log/slog"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/node/journal"
	"github.com/cloister-dev/cloister/internal/node/pressure"
	"github.com/cloister-dev/cloister/internal/node/shortage"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

type meteredFreezer interface {
	engine.Freezer
	engine.Meter
}

// freezer implements shortage.Sandboxes.
type freezer struct {
	*registry
	engine meteredFreezer
	saver  *saver
}

// newShortageMonitor returns the node's monitor, or nil if its engine cannot measure and freeze guests.
func (a *Agent) newShortageMonitor(vms shortage.VMs) *shortage.Monitor {
	e, ok := a.guests.engine.(meteredFreezer)
	if !ok {
		return nil
	}
	return shortage.New(shortage.Config{
		Disk: a.disk, Memory: a.memory, Sandboxes: &freezer{registry: a.registry, engine: e, saver: a.saver},
		VMs: vms, Checkpoints: a.saves, Log: a.log,
		MemoryChanged: a.wakeReconciler, // it evicts warm and resident guests
	})
}

// watchShortage runs the monitor until ctx is done. It first registers the projects that may have nothing but volumes on the node.
func (a *Agent) watchShortage(ctx context.Context) {
	if a.shortage == nil {
		return
	}
	list, _ := a.ListVolumes(ctx, &agentv1.ListVolumesRequest{}) // otherwise they count from their next request
	owners := map[types.Project]pressure.ProjectUsage{}
	for _, v := range list.GetVolumes() {
		owners[pressure.ParseProject(v.GetProject())] = pressure.ProjectUsage{}
	}
	a.disk.Observe(owners)
	a.shortage.Run(ctx)
}

func (f *freezer) Records() iter.Seq[journal.Record] {
	return func(yield func(journal.Record) bool) {
		for _, in := range f.instances() {
			if !yield(in.record()) {
				return
			}
		}
	}
}

func (f *freezer) Record(id types.SandboxID) (r journal.Record, ok bool) {
	in, ok := f.get(id)
	if ok {
		r = in.record()
	}
	return r, ok
}

func (f *freezer) Measure(id types.SandboxID) (used engine.Footprint, guest int, err error) {
	used, err = f.engine.Footprint(id)
	if in, ok := f.get(id); ok {
		guest = in.currentIncarnation()
	}
	return used, guest, err
}

func (f *freezer) Interrupt(id types.SandboxID, cause error) {
	if in, ok := f.get(id); ok && (in.record().BuildID != "" || in.saving()) {
		in.interrupt(cause)
	}
}

// whileRunning calls do with the sandbox's op held, if the sandbox is still running then.
func (f *freezer) whileRunning(ctx context.Context, id types.SandboxID, op opKind, do func(*instance) error) error {
	in, ok := f.get(id)
	if !ok {
		return nil
	}
	if err := in.lock(ctx, op); err != nil {
		return err
	}
	defer f.release(in)
	if in.record().State != types.StateRunning || !in.alive() {
		return nil
	}
	return do(in)
}

// Freeze stops the guest before it writes the record, which can take seconds on a busy disk.
func (f *freezer) Freeze(ctx context.Context, id types.SandboxID, guest int, cause types.Cause, reason string) error {
	return f.whileRunning(ctx, id, opFreeze, func(in *instance) error {
		if in.currentIncarnation() != guest {
			return nil
		}
		call, cancel := context.WithTimeout(ctx, f.cfg.StopTimeout)
		defer cancel()
		err := f.engine.Freeze(call, id)
		r := in.record()
		if isNotFound(err) || r.Frozen() {
			return err
		}
		f.log.WarnContext(ctx, "sandbox frozen", slog.String("sandbox_id", string(id)), slog.String("reason", reason))
		r.Cause, r.Reason, r.FrozenAt = cause, reason, now() // also after an error, which may have left the guest frozen
		if perr := f.apply(ctx, in, r, transition{event: "frozen", level: "warn", line: "sandbox " + reason}); perr != nil {
			in.set(&r) // so that it is thawed
			return perr
		}
		return err
	})
}

func (f *freezer) Thaw(ctx context.Context, id types.SandboxID) error {
	return f.whileRunning(ctx, id, opFreeze, func(in *instance) error {
		r := in.record()
		if !r.Frozen() {
			return nil
		}
		call, cancel := context.WithTimeout(ctx, f.cfg.StopTimeout)
		defer cancel()
		if err := f.saver.guests.engine.Thaw(call, id); err != nil {
			return err
		}
		const text = "its node has enough disk space and memory again"
		f.log.InfoContext(ctx, "sandbox thawed", slog.String("sandbox_id", string(id)))
		r.Cause, r.Reason = "", ""
		return f.apply(ctx, in, r, transition{event: "thawed", message: text, line: "sandbox thawed: " + text})
	})
}

func (f *freezer) Pause(ctx context.Context, id types.SandboxID, reason string) error {
	return f.whileRunning(ctx, id, opPause, func(in *instance) error {
		if f.memory.Level().Recovered() { // the previous pause has just ended
			return nil
		}
		return f.saver.pause(ctx, in, types.CheckpointMemory, types.CauseLowMemory, reason)
	})
}

func (f *freezer) RequestResume(id types.SandboxID) { f.requestResume(id) }

// stayFrozen freezes the guest of a frozen sandbox again, which a save has thawed. After a failure, the monitor notices its growth.
//
// Preconditions: the caller holds in.op.
func (gs *guests) stayFrozen(ctx context.Context, in *instance) {
	e, ok := gs.engine.(engine.Freezer)
	if r := in.record(); !ok || !r.Frozen() {
		return
	}
	if err := e.Freeze(ctx, in.id); err != nil {
		gs.log.WarnContext(ctx, "sandbox not frozen after its save", slog.String("sandbox_id", string(in.id)), slog.Any("err", err))
	}
}
