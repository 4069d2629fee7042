package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/checkpoint"
	"github.com/cloister-dev/cloister/internal/node/journal"
	"github.com/cloister-dev/cloister/internal/node/pressure"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// Rollback restores a running or paused sandbox from one of its own checkpoints.
func (a *Agent) Rollback(ctx context.Context, req *agentv1.RollbackRequest) (*agentv1.RollbackResponse, error) {
	a.syncClock(ctx)
	in, err := a.visible(req.GetId())
	if err == nil {
		err = checkpoint.CheckID(req.GetCheckpointId())
	}
	if err != nil {
		return nil, err
	}
	startedAt := time.Now()
	err = a.saver.rollback(ctx, in, req.GetCheckpointId(), req.GetPermitted())
	a.metrics.saved("rollback", err, startedAt)
	if err != nil {
		a.log.WarnContext(ctx, "sandbox not rolled back", slog.String("op", "rollback"), slog.String("sandbox_id", string(in.id)),
			slog.Duration("after", time.Since(startedAt)), slog.Any("err", err))
		return nil, err
	}
	a.log.InfoContext(ctx, "sandbox rolled back", slog.String("op", "rollback"), slog.String("sandbox_id", string(in.id)),
		slog.String("checkpoint_id", req.GetCheckpointId()), slog.Duration("after", time.Since(startedAt)))
	r := in.record()
	return &agentv1.RollbackResponse{Sandbox: wire.SandboxToWire(&r.Sandbox), Load: a.Load()}, nil
}

func (sv *saver) rollback(ctx context.Context, in *instance, id string, permitted bool) error {
	if err := in.lock(ctx, opRollback); err != nil {
		return err
	}
	defer sv.release(in)
	from, err := sv.saves.Hold(id)
	if err != nil {
		return err
	}
	defer from.Release()
	switch m := &from.Manifest; {
	case m.Pause:
		return errdefs.NotFoundf("checkpoint %s is not on this node", id)
	case m.SandboxID != in.id:
		return errdefs.Invalidf("checkpoint %s does not belong to sandbox %s: a sandbox can only be rolled back to its own checkpoints", id, in.id)
	case m.Kind == types.CheckpointMemory && m.Resources != in.record().Resources:
		return errdefs.Conflictf("the snapshot has memory, and the sandbox was resized since, from %s: create a new sandbox from the snapshot", sizeText(m.Resources))
	}
	replace := sv.rollbackPaused
	spec := restoreSpec{Request: pressure.Request{Operation: pressure.Restore, Project: in.record().Project}, checkpoint: id, loadsMemory: true}
	switch r := in.record(); {
	case r.State == types.StateRunning && in.alive():
		replace, spec.Operation, spec.replaces = sv.rollbackRunning, pressure.Rollback, sv.guests.footprint(in.id)
	case r.State != types.StatePaused:
		return in.stateError(&r)
	case r.Guarded && !permitted:
		return errGuarded(&r)
	}
	if err := errors.Join(sv.checkImage(ctx, new(in.record())), sv.checkSource(ctx, id, 0)); err != nil {
		return err
	}
	release, err := sv.admitRestore(spec)
	defer release()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), in.saveTimeout(sv.cfg.PauseTimeout))
	defer cancel()
	return replace(ctx, in, from)
}

// rollbackRunning rolls back a running sandbox. After an error before the journal records the rollback, the guest keeps running. Once it is
// recorded, the guest is stopped and the sandbox is restored, by the reconcile loop if necessary.
//
// Preconditions: the caller holds in.op.
func (sv *saver) rollbackRunning(ctx context.Context, in *instance, from *checkpoint.Held) error {
	if err := sv.putPausing(ctx, in, types.CauseRestart, ""); err != nil {
		return err
	}
	r := in.record()
	m, err := sv.linkCheckpoint(r.Checkpoint, from, true)
	if err == nil {
		r.PausedAt, r.PausedKind, r.PausedBytes = now(), m.Kind, m.Bytes
		err = sv.apply(ctx, in, r, transition{to: types.StateResuming})
	}
	if err != nil {
		err = fmt.Errorf("roll sandbox %s back: %w", in.id, err)
		sv.retryLater(ctx, in, sv.abortPause(ctx, in, err))
		return err
	}
	if err := sv.finishRollback(ctx, in); err != nil {
		sv.retryLater(ctx, in, err)
		return fmt.Errorf("roll sandbox %s back: %w: the node will retry: %w", in.id, errdefs.ErrUnavailable, err)
	}
	return nil
}

// finishRollback replaces the guest with one restored from the checkpoint.
//
// Preconditions: the caller holds in.op.
func (sv *saver) finishRollback(ctx context.Context, in *instance) error {
	ctx, cancel := context.WithTimeout(ctx, in.saveTimeout(sv.cfg.CreateTimeout))
	defer cancel()
	if err := sv.stopGuest(ctx, in); err != nil {
		return err
	}
	if err := sv.restore(ctx, in); err != nil {
		return err
	}
	return sv.putRestored(ctx, in, in.record(), "rolled_back")
}

// rollbackPaused resumes a paused sandbox from a checkpoint other than its pause checkpoint. After an error it is paused as before.
//
// Preconditions: the caller holds in.op.
func (sv *saver) rollbackPaused(ctx context.Context, in *instance, from *checkpoint.Held) error {
	if err := sv.cleanUpGuest(ctx, in); err != nil {
		return err
	}
	before := in.record()
	r := before
	if r.Cause.KeepsStreams() {
		r.Cause = types.CauseRestart
	}
	r.Checkpoint = wire.NewPauseID(r.ID, r.Generation+1)
	m, err := sv.linkCheckpoint(r.Checkpoint, from, true)
	if err != nil {
		return fmt.Errorf("roll sandbox %s back: %w", in.id, err)
	}
	r.PausedKind, r.PausedBytes = m.Kind, m.Bytes
	if err := sv.readmit(ctx, in, r); err != nil {
		sv.dropLater(r.Checkpoint)
		return fmt.Errorf("roll sandbox %s back: %w", in.id, err)
	}
	err = sv.restore(ctx, in)
	if err == nil {
		err = sv.putRestored(ctx, in, afterPause(in.record(), now()), "rolled_back")
	}
	if err == nil {
		sv.guests.releaseLocks(ctx, &before)
		sv.dropLater(before.Checkpoint)
		return nil
	}
	err = fmt.Errorf("roll sandbox %s back: %w", in.id, asUnavailable(err))
	back := in.record()
	back.Checkpoint, back.PausedKind, back.PausedBytes = before.Checkpoint, before.PausedKind, before.PausedBytes
	back.Cause = before.Cause
	in.set(&back)
	sv.retryLater(ctx, in, sv.abortResume(ctx, in, err))
	sv.dropLater(r.Checkpoint)
	return err
}

// afterPause gives a sandbox whose timeout expired during a pause the time that it had left when it was paused.
func afterPause(r journal.Record, at time.Time) journal.Record {
	if !r.EndAt.IsZero() && !r.EndAt.After(at) {
		r.EndAt = r.EndAt.Add(at.Sub(r.PausedAt))
	}
	return r
}
