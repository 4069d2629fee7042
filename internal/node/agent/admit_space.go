package agent

import (
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/node/journal"
	"github.com/cloister-dev/cloister/internal/node/pressure"
	"github.com/cloister-dev/cloister/internal/node/saveplan"
)

// This file estimates the disk space and memory of saves and restores. Package pressure decides whether they are admitted. The saves of a
// shutdown have no claims, because package saveplan divides all free space between them.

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
	size := saveplan.Size{Files: gs.disk.CopySize(f.DiskBytes)}
	if in.record().Engine.SavesMemory() {
		size.Memory = max(f.MemoryBytes, 1)
	}
	return size
}

// admitSave reserves the space for a checkpoint until release is called, which is harmless after an error. cause is that of a pause.
func (gs *guests) admitSave(in *instance, kind types.CheckpointKind, op pressure.Operation, cause types.Cause) (release func(), err error) {
	size, claim := gs.saveSize(in), gs.disk.Claim(pressure.Request{Operation: op, Project: in.record().Project, Cause: cause})
	if kind != types.CheckpointMemory {
		size.Memory = 0
	}
	return claim.Release, claim.Reserve(size.Files + size.Memory)
}

// restoreSpec describes the start of a guest from a checkpoint.
type restoreSpec struct {
	pressure.Request

	checkpoint string
	// loadsMemory is false for a fork, which shares its memory, and for a resident guest.
	loadsMemory bool
	// replaces is what the guest uses that a rollback stops.
	replaces engine.Footprint
}

// resumeRequest describes the resume of a paused sandbox.
func resumeRequest(r *journal.Record) pressure.Request {
	return pressure.Request{Operation: pressure.Restore, Project: r.Project, Cause: r.Cause, Interrupted: r.Interrupted}
}

// admitRestore reserves the space and the memory for a restore until release is called, which is harmless after an error.
func (rg *registry) admitRestore(s restoreSpec) (release func(), err error) {
	m, missing := rg.saves.Get(s.checkpoint)
	if missing != nil {
		return func() {}, nil //nolint:nilerr // the restore reports a missing checkpoint
	}
	disk, memory := rg.disk.Claim(s.Request), rg.memory.Claim(s.Request)
	if err = disk.Reserve(rg.disk.CopySize(m.Bytes - m.MemoryBytes - s.replaces.DiskBytes)); err == nil && s.loadsMemory {
		err = memory.Reserve(rg.memory.AfterEviction(m.MemoryBytes - s.replaces.MemoryBytes))
	}
	if m.Engine.UsesSentry() { // it maps the memory, and is charged as it uses it
		memory.Cancel()
	}
	return func() { disk.Release(); memory.Release() }, err
}
