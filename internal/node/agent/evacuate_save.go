package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/node/checkpoint"
	"github.com/cloister-dev/cloister/internal/node/journal"
	"github.com/cloister-dev/cloister/internal/node/saveplan"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// A sandbox stays in the pausing state between the two passes of the plan, and its record names the checkpoint of its files. If the host goes
// down meanwhile, the next process completes that pause.

// saveOne pauses a sandbox and removes its guest.
func (rs *rescue) saveOne(ctx context.Context, in *instance, job *saveplan.Job) {
	if !rs.lockSettled(ctx, in) {
		if r := in.record(); r.State == types.StateRunning || inMotion(&r) {
			rs.count(in)
		}
		return
	}
	defer rs.release(in)
	before := in.record()
	if before.State == types.StateRunning && in.alive() {
		rs.interrupt(ctx, in, job)
		rs.count(in)
	}
	rs.stops <- struct{}{}
	defer func() { <-rs.stops }()
	switch r := in.record(); {
	case !rs.has(in):
	case r.Warm:
		rs.pools.forgetWarm(in)
		rs.retryLater(ctx, in, rs.guests.clear(ctx, in))
	case r.State == types.StatePaused:
		rs.retryLater(ctx, in, rs.saver.cleanUpGuest(ctx, in))
		rs.discard(before.RecoveryPoint.Checkpoint)
	}
}

// discard deletes a replaced checkpoint now, because the next save may need its space.
func (rs *rescue) discard(id string) {
	if id != "" {
		_ = rs.saves.Remove(id) // otherwise the next process deletes it
	}
}

// inMotion reports whether a sandbox is in a transition after which it may run.
func inMotion(r *journal.Record) bool {
	return r.State == types.StatePausing || r.State == types.StateResuming || isLiveMove(r)
}

// lockSettled takes in.op once the sandbox is not in motion. It reports false if ctx is done first.
func (rs *rescue) lockSettled(ctx context.Context, in *instance) bool {
	for ctx.Err() == nil {
		waiting, cancel := context.WithTimeout(ctx, max(rs.patience, evacuationPoll))
		err := in.lock(waiting)
		cancel()
		switch r := in.record(); {
		case err != nil && in.saving.Load():
			in.interrupt(rs.checkNotEvacuating())
		case err != nil:
		case rs.has(in) && inMotion(&r):
			rs.release(in)
			retry.Wait(ctx, evacuationPoll)
		default:
			return true
		}
	}
	return false
}

func (rs *rescue) count(in *instance) {
	r := in.record()
	rs.savedMu.Lock()
	defer rs.savedMu.Unlock()
	rs.saved.Sandboxes++
	if r.State != types.StatePaused {
		rs.saved.Unsaved++
	} else if r.PausedKind == types.CheckpointFiles {
		rs.saved.FilesOnly++
	}
}

// reason explains a pause. noMemory is why it has only the files, or nil.
func (rs *rescue) reason(e types.Engine, noMemory error) string {
	reason := "its node was evacuated"
	if rs.cause == types.CauseShutdown {
		reason = "its host was shut down"
	}
	switch {
	case !e.SavesMemory():
		return e.FilesOnly(reason)
	case errors.Is(noMemory, context.DeadlineExceeded):
		noMemory = saveplan.ErrNoTime
	case noMemory == nil:
		return reason
	}
	return fmt.Sprintf("%s; only its files were saved: %.*s", reason, maxReasonBytes, noMemory.Error())
}

// interrupt pauses a running sandbox as the plan allows, so that the server resumes it later. After a failure, it keeps running.
//
// Preconditions: the caller holds in.op.
func (rs *rescue) interrupt(ctx context.Context, in *instance, job *saveplan.Job) {
	saving, done := in.interruptible(ctx)
	defer done()
	grant, err := job.AwaitFiles(saving)
	if err != nil {
		return
	}
	startedAt, e, lasting := time.Now(), in.record().Engine, context.WithoutCancel(ctx)
	first, expected := e.BestCheckpoint(), grant.NoMemory
	if grant.Stage {
		expected = saveplan.ErrNoTime // if the host goes down before the second pass
	}
	if expected != nil {
		first = types.CheckpointFiles
	}
	if err := rs.saver.putPausing(lasting, in, rs.cause, rs.reason(e, expected)); err != nil {
		rs.log.WarnContext(ctx, "sandbox not paused", slog.String("sandbox_id", string(in.id)), slog.Any("err", err))
		return
	}
	in.closeConns()
	m, noMemory, err := rs.bothPasses(saving, in, job, grant, first)
	if err == nil && m.Kind == types.CheckpointFiles && errors.Is(ctx.Err(), context.Canceled) {
		err = context.Cause(ctx)
	}
	if err == nil {
		in.creditSince(startedAt)
		err = rs.commit(lasting, in, &m, rs.reason(e, noMemory))
	}
	if rs.metrics.saved("pause", err, startedAt); err != nil {
		rs.retryLater(lasting, in, rs.saver.abortPause(lasting, in, err))
	}
}

// bothPasses returns the best checkpoint of a pausing sandbox that the plan allows, and why that has no memory.
func (rs *rescue) bothPasses(ctx context.Context, in *instance, job *saveplan.Job, grant saveplan.Grant, first types.CheckpointKind) (m checkpoint.Manifest, noMemory, err error) {
	r := in.record()
	m, err = rs.save(ctx, in, r.Checkpoint, first, grant)
	switch {
	case err != nil && first == types.CheckpointMemory && ctx.Err() == nil:
		noMemory = err
		m, err = rs.save(ctx, in, r.Checkpoint, types.CheckpointFiles, grant)
		return m, noMemory, err
	case !grant.Stage:
		return m, grant.NoMemory, err
	case err == nil:
		_ = rs.putDurable(ctx, in, r) // the commit tries again
	}
	if grant, noMemory = job.AwaitMemory(ctx); noMemory != nil {
		return m, noMemory, err
	}
	ctx, cancel := context.WithDeadline(ctx, rs.memoryBy)
	defer cancel()
	if !r.Engine.UsesSentry() { // a VM's memory would have its file system frozen
		if noMemory = rs.guests.engine.Thaw(ctx, in.id); noMemory != nil {
			return m, noMemory, err
		}
	}
	in.nextPoint = wire.NewPauseID(in.id, r.Generation)
	whole, noMemory := rs.save(ctx, in, in.nextPoint, types.CheckpointMemory, grant)
	if noMemory != nil {
		return m, noMemory, err
	}
	return whole, nil, nil
}

func (rs *rescue) save(ctx context.Context, in *instance, id string, kind types.CheckpointKind, grant saveplan.Grant) (checkpoint.Manifest, error) {
	if rs.cfg.GrowDisk != nil {
		rs.cfg.GrowDisk(rs.cfg.ScratchDir, grant.Reserved)
	}
	return rs.saver.saveCheckpoint(ctx, in, id, engine.SaveSpec{Kind: engine.SaveKind(kind), Hold: true})
}

// commit completes the pause with a checkpoint, and deletes the sandbox's other one.
func (rs *rescue) commit(ctx context.Context, in *instance, m *checkpoint.Manifest, reason string) error {
	r := in.record()
	if r.Reason, r.PauseReason = reason, reason; !r.RecoveryPoint.Exists() && r.CheckpointEvery() == 0 {
		r.Expendable = m.ID
	}
	in.set(&r)
	if err := rs.saver.putPaused(ctx, in, m, "sandbox paused"); err != nil {
		rs.discard(m.ID)
		return err
	}
	if in.setNeedsCleanup(true); r.Checkpoint != m.ID {
		rs.discard(r.Checkpoint)
	}
	rs.log.InfoContext(ctx, "sandbox paused", slog.String("op", "pause"), slog.String("sandbox_id", string(in.id)), slog.String("kind", string(m.Kind)),
		slog.Int64("bytes", m.Bytes), slog.String("reason", reason))
	return nil
}

// creditSince extends the timeout of an interrupted sandbox by the time that it has waited for its pause to complete. The caller writes the record.
func (in *instance) creditSince(frozenAt time.Time) {
	if r := in.record(); r.Interrupted && !r.EndAt.IsZero() {
		r.EndAt = r.EndAt.Add(max(0, time.Since(frozenAt)))
		in.set(&r)
	}
}

// returnsReserve reports whether a resuming sandbox gives up its checkpoint, because the saves of a shutdown occupy reserved-disk.
func (rg *registry) returnsReserve(r *journal.Record) bool {
	return r.Interrupted && r.Checkpoint != "" && r.Checkpoint == r.Expendable && rg.cfg.DiskPressure() != ""
}
