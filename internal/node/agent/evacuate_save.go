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
func (sr *saveRun) saveOne(ctx context.Context, in *instance, job *saveplan.Job) {
	if !sr.lockWhenStable(ctx, in) {
		if r := in.record(); r.State == types.StateRunning || mayRunSoon(&r) {
			sr.count(in)
		}
		return
	}
	defer sr.release(in)
	before := in.record()
	if before.State == types.StateRunning && in.alive() {
		sr.pause(ctx, in, job)
		sr.count(in)
	}
	sr.stops <- struct{}{}
	defer func() { <-sr.stops }()
	switch r := in.record(); {
	case !sr.has(in):
	case r.Warm:
		sr.pools.forgetWarm(in)
		sr.retryLater(ctx, in, sr.guests.clear(ctx, in))
	case r.State == types.StatePaused:
		sr.retryLater(ctx, in, sr.saver.cleanUpGuest(ctx, in))
		sr.discard(before.RecoveryPoint.Checkpoint)
	}
}

// discard deletes a replaced checkpoint now, because the next save may need its space.
func (sr *saveRun) discard(id string) {
	if id != "" {
		_ = sr.saves.Remove(id) // otherwise the next process deletes it
	}
}

// mayRunSoon reports whether a sandbox is in a transition after which it may run.
func mayRunSoon(r *journal.Record) bool {
	return r.State == types.StatePausing || r.State == types.StateResuming || isLiveMove(r)
}

// lockWhenStable takes in.op once the sandbox is in no such transition. It reports false if ctx is done first.
func (sr *saveRun) lockWhenStable(ctx context.Context, in *instance) bool {
	for ctx.Err() == nil {
		waiting, cancel := context.WithTimeout(ctx, max(sr.maxWait, evacuationPoll))
		err := in.lock(waiting, opEvacuation)
		cancel()
		switch r := in.record(); {
		case err != nil && in.saving():
			in.interrupt(sr.checkNotEvacuating())
		case err != nil:
		case sr.has(in) && mayRunSoon(&r):
			sr.release(in)
			retry.Wait(ctx, evacuationPoll)
		default:
			return true
		}
	}
	return false
}

// count adds the outcome of a sandbox to the result.
func (sr *saveRun) count(in *instance) {
	r := in.record()
	sr.savedMu.Lock()
	defer sr.savedMu.Unlock()
	sr.saved.Sandboxes++
	if r.State != types.StatePaused {
		sr.saved.Unsaved++
	} else if r.PausedKind == types.CheckpointFiles {
		sr.saved.FilesOnly++
	}
}

// reason explains a pause. noMemory is why it has only the files, or nil.
func (sr *saveRun) reason(e types.Engine, noMemory error) string {
	reason := "its node was evacuated"
	if sr.cause == types.CauseShutdown {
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

// pause pauses a running sandbox as the plan allows, so that the server resumes it later. After a failure, it keeps running.
//
// Preconditions: the caller holds in.op.
func (sr *saveRun) pause(ctx context.Context, in *instance, job *saveplan.Job) {
	saving, done := in.interruptible(ctx)
	defer done()
	grant, err := job.AwaitFiles(saving)
	if err != nil {
		return
	}
	startedAt, e, detached := time.Now(), in.record().Engine, context.WithoutCancel(ctx)
	first, expected := e.BestCheckpoint(), grant.NoMemory
	if grant.Stage {
		expected = saveplan.ErrNoTime // if the host goes down before the second pass
	}
	if expected != nil {
		first = types.CheckpointFiles
	}
	if err := sr.saver.putPausing(detached, in, sr.cause, sr.reason(e, expected)); err != nil {
		sr.log.WarnContext(ctx, "sandbox not paused", slog.String("sandbox_id", string(in.id)), slog.Any("err", err))
		return
	}
	in.closeConns()
	m, noMemory, err := sr.savePasses(saving, in, job, grant, first)
	if err == nil && m.Kind == types.CheckpointFiles && errors.Is(ctx.Err(), context.Canceled) {
		err = context.Cause(ctx)
	}
	if err == nil {
		in.extendTimeoutSince(startedAt)
		err = sr.commit(detached, in, &m, sr.reason(e, noMemory))
	}
	if sr.metrics.saved("pause", err, startedAt); err != nil {
		sr.retryLater(detached, in, sr.saver.abortPause(detached, in, err))
	}
}

// savePasses saves a pausing sandbox in one or two passes, and returns the most complete checkpoint. noMemory is why that has only files.
func (sr *saveRun) savePasses(ctx context.Context, in *instance, job *saveplan.Job, grant saveplan.Grant, first types.CheckpointKind) (m checkpoint.Manifest, noMemory, err error) {
	r := in.record()
	m, err = sr.save(ctx, in, r.Checkpoint, first, grant)
	switch {
	case err != nil && first == types.CheckpointMemory && ctx.Err() == nil:
		noMemory = err
		m, err = sr.save(ctx, in, r.Checkpoint, types.CheckpointFiles, grant)
		return m, noMemory, err
	case !grant.Stage:
		return m, grant.NoMemory, err
	case err == nil:
		_ = sr.putDurable(ctx, in, r) // the commit tries again
	}
	if grant, noMemory = job.AwaitMemory(ctx); noMemory != nil {
		return m, noMemory, err
	}
	ctx, cancel := context.WithDeadline(ctx, sr.memoryBy)
	defer cancel()
	if !r.Engine.UsesSentry() { // a VM's memory would have its file system frozen
		if noMemory = sr.guests.engine.Thaw(ctx, in.id); noMemory != nil {
			return m, noMemory, err
		}
	}
	in.nextPoint = wire.NewPauseID(in.id, r.Generation)
	withMemory, noMemory := sr.save(ctx, in, in.nextPoint, types.CheckpointMemory, grant)
	if noMemory != nil {
		return m, noMemory, err
	}
	return withMemory, nil, nil
}

func (sr *saveRun) save(ctx context.Context, in *instance, id string, kind types.CheckpointKind, grant saveplan.Grant) (checkpoint.Manifest, error) {
	sr.disk.Grow(sr.cfg.ScratchDir, grant.Reserved)
	return sr.saver.saveCheckpoint(ctx, in, id, engine.SaveSpec{Kind: engine.SaveKind(kind), Hold: true})
}

// commit completes the pause with a checkpoint, and deletes the sandbox's other one.
func (sr *saveRun) commit(ctx context.Context, in *instance, m *checkpoint.Manifest, reason string) error {
	r := in.record()
	if r.Reason, r.PauseReason = reason, reason; !r.RecoveryPoint.Exists() && r.CheckpointEvery() == 0 {
		r.Expendable = m.ID
	}
	in.set(&r)
	if err := sr.saver.putPaused(ctx, in, m, "sandbox paused"); err != nil {
		sr.discard(m.ID)
		return err
	}
	if in.setNeedsCleanup(true); r.Checkpoint != m.ID {
		sr.discard(r.Checkpoint)
	}
	sr.log.InfoContext(ctx, "sandbox paused", slog.String("op", "pause"), slog.String("sandbox_id", string(in.id)), slog.String("kind", string(m.Kind)),
		slog.Int64("bytes", m.Bytes), slog.String("reason", reason))
	return nil
}

// extendTimeoutSince extends the timeout of an interrupted sandbox by the time that it has waited for its pause to complete. The
// caller writes the record.
func (in *instance) extendTimeoutSince(frozenAt time.Time) {
	if r := in.record(); r.Interrupted && !r.EndAt.IsZero() {
		r.EndAt = r.EndAt.Add(max(0, time.Since(frozenAt)))
		in.set(&r)
	}
}

// dropsCheckpointOnResume reports whether a resume deletes the checkpoint instead of retaining it as the recovery point. That frees
// the part of reserved-disk that the saves of a shutdown have taken.
func (rg *registry) dropsCheckpointOnResume(r *journal.Record) bool {
	return r.Interrupted && r.Checkpoint != "" && r.Checkpoint == r.Expendable && rg.disk.Pressure() != ""
}
