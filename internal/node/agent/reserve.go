package agent

import (
	"context"
	"errors"
	"fmt"
	"syscall"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/lib/diskclaim"
	"github.com/cloister-dev/cloister/internal/lib/sparse"
	"github.com/cloister-dev/cloister/internal/node/checkpoint"
	"github.com/cloister-dev/cloister/internal/node/journal"
	"github.com/cloister-dev/cloister/internal/node/pressure"
	"github.com/cloister-dev/cloister/internal/node/saveplan"
)

// The node's work for a project takes disk space and memory through a pressure.Claim. The saves of a shutdown have their own plan.

// reserveError means that work would have used reserved-disk. It is an ErrExhausted, and code that handles a full disk handles it too.
type reserveError struct{ error }

func (e reserveError) Unwrap() []error { return []error{e.error, syscall.ENOSPC} }

func isRefused(err error) bool { return errors.As(err, &reserveError{}) }

func (rg *registry) openLedgers() {
	levels, disk := rg.cfg.Levels, rg.cfg.DiskSpace
	if levels == nil {
		levels = func() (disk, memory pressure.Level) { return disk, memory }
	}
	if disk == nil {
		disk = func() pressure.Level { l, _ := levels(); return l }
	}
	rg.diskLedger = pressure.NewLedger(disk, func(r pressure.Refusal) error {
		return reserveError{errdefs.Exhaustedf("node %s is low on disk space: %s; delete sandboxes, snapshots, templates or files of volumes, or lower reserved-disk",
			rg.cfg.Name, explain(r))}
	})
	rg.memoryLedger = pressure.NewLedger(func() pressure.Level { _, l := levels(); return l }, func(r pressure.Refusal) error {
		return errdefs.Exhaustedf("node %s is low on memory: %s; pause or kill sandboxes, or lower reserved-memory", rg.cfg.Name, explain(r))
	})
}

func explain(r pressure.Refusal) string {
	text := fmt.Sprintf("it has %d MiB free and reserves %d MiB", max(0, r.Free)>>20, r.Floor>>20)
	if r.Need>>20 > 0 {
		text += fmt.Sprintf(", and the operation needs %d MiB", r.Need>>20)
	}
	if r.Charged>>20 > 0 {
		text += fmt.Sprintf("; the project has taken %d MiB since the node began to run low", r.Charged>>20)
	}
	return text
}

// chargeTo returns a context whose downloads, pulls and uploads are admitted for a project.
func (rg *registry) chargeTo(ctx context.Context, p types.Project) (inner context.Context, done func()) {
	claim := rg.diskLedger.Claim(p)
	return diskclaim.With(ctx, claim), claim.Done
}

// Charge is chargeTo for builds and VMs.
func (a *Agent) Charge(ctx context.Context, p types.Project) (inner context.Context, done func()) {
	return a.chargeTo(ctx, p)
}

// chargeNamed is chargeTo for a project's name.
func (rg *registry) chargeNamed(ctx context.Context, name string) (inner context.Context, done func()) {
	return rg.chargeTo(ctx, projectNamed(name))
}

// projectNamed returns the project of a request. Servers before 0.5 name none.
func projectNamed(name string) types.Project {
	if name == "" {
		return pressure.Nobody
	}
	return types.ParseProject(name)
}

// diskPressureOn returns why the node has too little disk space for a project, or "".
func (rg *registry) diskPressureOn(p types.Project) string {
	if why := rg.cfg.DiskPressure(); why != "" && !rg.diskLedger.Spares(p) {
		return why
	}
	return ""
}

// checkMemory returns ErrExhausted if the node is short of memory for a project. Unlike the journal's limits, this includes the overhead of guests.
func (rg *registry) checkMemory(p types.Project) error {
	if !rg.lowMemory.Load() || !rg.memoryLedger.Bars(p) { // lowMemory is as old as the last sample
		return nil
	}
	return errdefs.Exhaustedf("node %s is low on memory: pause or kill some of its sandboxes; reserved-memory sets the limit", rg.cfg.Name)
}

// copySize estimates the space for a copy of a guest's files.
func (rg *registry) copySize(bytes int64) int64 {
	const unshared, metadataShare = 4 << 20, 64 // what is copied despite reflinks
	if bytes <= unshared {
		return bytes
	}
	if !rg.reflinks.Load() && sparse.ProbeReflink(rg.cfg.ScratchDir, "probe-") != nil { // a failure is not final: the disk may be full
		return bytes
	}
	rg.reflinks.Store(true)
	return min(bytes, unshared+bytes/metadataShare)
}

// footprint returns what a sandbox's guest uses, which is zero without one.
func (gs *guests) footprint(id types.SandboxID) (f engine.Footprint) {
	if meter, ok := gs.engine.(engine.Meter); ok {
		f, _ = meter.Footprint(id)
	}
	return f
}

// saveSize estimates what the saves of a sandbox write.
func (gs *guests) saveSize(in *instance) saveplan.Size {
	f := gs.footprint(in.id)
	size := saveplan.Size{Files: gs.copySize(f.DiskBytes)}
	if in.record().Engine.SavesMemory() {
		size.Memory = max(f.MemoryBytes, 1)
	}
	return size
}

// admitSave reserves the space for a checkpoint until done is called, which is harmless after an error.
func (gs *guests) admitSave(in *instance, kind types.CheckpointKind) (done func(), err error) {
	size, claim := gs.saveSize(in), gs.diskLedger.Claim(in.record().Project)
	if kind != types.CheckpointMemory {
		size.Memory = 0
	}
	return claim.Done, claim.Reserve(size.Files + size.Memory)
}

// admitPause is admitSave for a pause. That may use the reserve if it hurts no other project, or if the node or its operator depends on it.
func (gs *guests) admitPause(in *instance, kind types.CheckpointKind, cause types.Cause) (done func(), err error) {
	done, err = gs.admitSave(in, kind)
	if !gs.diskLedger.Shared() || cause == types.CauseOutOfMemory || cause.Temporary() && cause != types.CauseRestart {
		return done, nil
	}
	return done, err
}

// admitRestore reserves the space and the memory for a guest that starts from a checkpoint, until done is called. The figures are upper
// limits, so they do not apply to a project that has the node to itself.
func (rg *registry) admitRestore(p types.Project, id string, resumes bool) (done func(), err error) {
	m, missing := rg.saves.Get(id)
	if missing != nil || !rg.diskLedger.Shared() {
		return func() {}, nil //nolint:nilerr // the restore reports a missing checkpoint
	}
	disk, memory := rg.diskLedger.Claim(p), rg.memoryLedger.Claim(p)
	if err = disk.Reserve(rg.copySize(m.Bytes - m.MemoryBytes)); err == nil && resumes { // forks share their memory
		err = memory.Reserve(m.MemoryBytes - rg.evictable.Load())
	}
	if m.Engine.UsesSentry() { // it maps the memory, and is charged as it uses it
		_ = memory.Reserve(0)
	}
	return func() { disk.Done(); memory.Done() }, err
}

// mustResume reports whether a shutdown or a move has interrupted a sandbox, which then resumes even in a shortage.
func mustResume(r *journal.Record) bool { return r.Interrupted && !r.AwaitsMemory() }

// admitResume is admitRestore for a paused sandbox.
func (rg *registry) admitResume(in *instance, r journal.Record) (done func(), err error) {
	if mustResume(&r) {
		return func() {}, nil
	}
	return rg.admitRestore(r.Project, r.Checkpoint, !in.isResident())
}

// admitRollback is admitRestore for a rollback. A running sandbox needs only what the checkpoint has more than its guest, so it can roll
// back to end a shortage.
func (gs *guests) admitRollback(in *instance, m *checkpoint.Manifest) (done func(), err error) {
	r := in.record()
	if r.State != types.StateRunning || !gs.diskLedger.Shared() {
		return gs.admitRestore(r.Project, m.ID, true)
	}
	f, disk, memory := gs.footprint(in.id), gs.diskLedger.Claim(r.Project), gs.memoryLedger.Claim(r.Project)
	if more := m.Bytes - m.MemoryBytes - f.DiskBytes; more > 0 {
		err = disk.Reserve(gs.copySize(more))
	}
	if more := m.MemoryBytes - f.MemoryBytes; err == nil && more > 0 {
		err = memory.Reserve(more - gs.evictable.Load())
	}
	if m.Engine.UsesSentry() { // as in admitRestore
		_ = memory.Reserve(0)
	}
	return func() { disk.Done(); memory.Done() }, err
}
