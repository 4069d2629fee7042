package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/node/checkpoint"
	"github.com/cloister-dev/cloister/internal/node/journal"
	"github.com/cloister-dev/cloister/internal/node/pressure"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// saver saves and restores sandboxes. It implements pause, resume, snapshot and rollback.
type saver struct {
	*registry
	guests *guests
	pools  *pools
}

// saveCheckpoint saves a sandbox and commits the checkpoint. It sets spec.Dir itself. With spec.Hold, the guest stays frozen until Thaw or
// Stop. After an engine error the guest keeps running, and after any other error it may be frozen.
//
// Preconditions: the caller holds in.op.
func (sv *saver) saveCheckpoint(ctx context.Context, in *instance, id string, spec engine.SaveSpec) (checkpoint.Manifest, error) {
	st, err := sv.saves.Begin(id)
	if err != nil {
		return checkpoint.Manifest{}, err
	}
	if spec.Kind == engine.SaveMemory {
		defer sv.guests.protectOpenFiles(ctx, in, id)()
	}
	spec.Dir, spec.Incremental = st.Dir(), true
	saved, err := sv.guests.save(ctx, in, spec)
	sv.guests.stayFrozen(ctx, in)
	if err != nil {
		if cause := context.Cause(ctx); cause != nil {
			err = cause // explains who canceled it and why
		}
		return checkpoint.Manifest{}, errors.Join(fmt.Errorf("save sandbox %s: %w", in.id, err), st.Discard())
	}
	r := in.record()
	m := manifestOf(&r, types.CheckpointKind(spec.Kind))
	m.Pause = r.Checkpoint == id || in.nextPoint == id
	m.Bytes, m.MemoryBytes = saved.Bytes+saved.SharedBytes, saved.MemoryBytes
	return sv.saves.Commit(st, m)
}

// manifestOf describes a checkpoint of a sandbox.
func manifestOf(r *journal.Record, kind types.CheckpointKind) checkpoint.Manifest {
	m := checkpoint.Manifest{
		Kind: kind, ImageDigest: r.ImageDigest, Resources: r.Resources, SandboxID: r.ID, Secure: r.Secure, Guest: r.Guest, CreatedAt: now(),
		Engine: r.Engine, Project: r.Project.String(), Ancestors: r.Ancestors,
	}
	if kind == types.CheckpointMemory {
		m.AgentToken = r.AgentToken
	}
	if r.BuildID != "" {
		m.SandboxID, m.Secure, m.AgentToken, m.Project = "", false, "", ""
	}
	return m
}

func toWireCheckpoint(m *checkpoint.Manifest) *agentv1.Checkpoint {
	return &agentv1.Checkpoint{
		Id: m.ID, Kind: wire.SavedKindToWire(m.Kind), ImageDigest: m.ImageDigest, Resources: wire.ResourcesToWire(m.Resources), Bytes: m.Bytes,
		CreatedAt: wire.TimeToWire(m.CreatedAt), SandboxId: string(m.SandboxID), Guest: wire.GuestToWire(m.Guest), Engine: string(m.Engine), Project: m.Project,
	}
}

// linkCheckpoint creates a checkpoint that shares the files of another one.
func (sv *saver) linkCheckpoint(id string, from *checkpoint.Held, pause bool) (checkpoint.Manifest, error) {
	st, err := sv.saves.Begin(id)
	if err != nil {
		return checkpoint.Manifest{}, err
	}
	if err := st.LinkFrom(from); err != nil {
		return checkpoint.Manifest{}, errors.Join(err, st.Discard())
	}
	m := from.Manifest
	m.Pause, m.CreatedAt = pause, now()
	return sv.saves.Commit(st, m)
}

// dropPauseCheckpoint deletes the sandbox's pause checkpoint, if it has one.
func (rg *registry) dropPauseCheckpoint(r *journal.Record) error {
	if r.Checkpoint == "" {
		return nil
	}
	if err := rg.saves.Remove(r.Checkpoint); err != nil {
		return fmt.Errorf("delete the pause checkpoint of sandbox %s: %w", r.ID, err)
	}
	return nil
}

// dropLater deletes an unreferenced checkpoint in the background. If the process exits first, the next one deletes it.
func (rg *registry) dropLater(id string) {
	if id == "" {
		return
	}
	rg.tasks.run(func(ctx context.Context) {
		if err := rg.saves.Remove(id); err != nil {
			rg.log.WarnContext(ctx, "checkpoint not deleted", slog.String("checkpoint_id", id), slog.Any("err", err))
		}
		rg.wakeReconciler() // an image may have lost its last user
	})
}

// sourceOf returns the checkpoint that a pool's sandboxes are restored from, or the zero manifest if they boot from an image.
func (rg *registry) sourceOf(k poolKey) (checkpoint.Manifest, error) {
	if k.Checkpoint == "" {
		return checkpoint.Manifest{}, nil
	}
	m, err := rg.saves.Get(k.Checkpoint)
	switch {
	case err != nil:
		return m, err
	case m.Pause:
		return m, errdefs.NotFoundf("checkpoint %s is not on this node", k.Checkpoint)
	case m.ImageDigest != k.Digest:
		return m, errdefs.Invalidf("checkpoint %s was saved from image %s, not from %s", k.Checkpoint, m.ImageDigest, k.Digest)
	case m.Resources != k.Size && m.Kind == types.CheckpointMemory:
		return m, errdefs.Invalidf("checkpoint %s was saved with resources %+v and can only be restored with the same: got %+v",
			k.Checkpoint, m.Resources, k.Size)
	}
	return m, nil
}

// holdSource pins the checkpoint that a guest is restored from. The caller releases it. Its Dir is empty if the guest boots from an image.
func (rg *registry) holdSource(r *journal.Record) (*checkpoint.Held, error) {
	id := r.Source
	if r.State == types.StateResuming || r.State == types.StateMigrating {
		id = r.Checkpoint
	}
	if id == "" {
		return checkpoint.Nothing(), nil
	}
	return rg.saves.Hold(id)
}

// Snapshot saves a sandbox as a checkpoint without changing its state.
func (a *Agent) Snapshot(ctx context.Context, req *agentv1.SnapshotRequest) (*agentv1.SnapshotResponse, error) {
	in, err := a.visible(req.GetId())
	if err == nil {
		err = checkpoint.CheckID(req.GetCheckpointId())
	}
	if err != nil {
		return nil, err
	}
	startedAt := time.Now()
	m, err := a.saver.snapshot(ctx, in, req.GetCheckpointId(), wire.CheckpointKind(req.GetKind()))
	a.metrics.saved("snapshot", err, startedAt)
	if err != nil {
		a.log.WarnContext(ctx, "sandbox not saved", slog.String("op", "snapshot"), slog.String("sandbox_id", string(in.id)),
			slog.Duration("after", time.Since(startedAt)), slog.Any("err", err))
		return nil, err
	}
	a.log.InfoContext(ctx, "sandbox saved", slog.String("op", "snapshot"), slog.String("sandbox_id", string(in.id)),
		slog.String("checkpoint_id", m.ID), slog.Int64("bytes", m.Bytes), slog.Duration("after", time.Since(startedAt)))
	return &agentv1.SnapshotResponse{Checkpoint: toWireCheckpoint(&m)}, nil
}

func (sv *saver) snapshot(ctx context.Context, in *instance, id string, kind types.CheckpointKind) (checkpoint.Manifest, error) {
	if err := in.lock(ctx, opSnapshot); err != nil {
		return checkpoint.Manifest{}, err
	}
	defer sv.release(in)
	var m checkpoint.Manifest
	var err error
	switch r := in.record(); {
	case r.State == types.StatePaused:
		m, err = sv.snapshotPaused(&r, id, kind)
	case r.State == types.StateRunning && in.alive():
		m, err = sv.snapshotRunning(ctx, in, id, kind)
	default:
		err = in.stateError(&r)
	}
	if err != nil {
		return m, err
	}
	r := in.record()
	r.Append(journal.Line{Time: m.CreatedAt, Level: "info", Message: "sandbox saved as checkpoint " + id})
	err = sv.put(ctx, in, r, journal.Change{Type: "snapshotted", Time: m.CreatedAt, Sandbox: r.Sandbox})
	if err != nil {
		return m, errors.Join(err, sv.saves.Remove(id))
	}
	return m, nil
}

func (sv *saver) snapshotRunning(ctx context.Context, in *instance, id string, kind types.CheckpointKind) (checkpoint.Manifest, error) {
	if err := sv.guests.checkGPUsIdle(ctx, in, kind); err != nil {
		return checkpoint.Manifest{}, err
	}
	release, err := sv.guests.admitSave(in, kind, pressure.Write, "")
	defer release()
	if err != nil {
		return checkpoint.Manifest{}, err
	}
	ctx, done := in.interruptible(ctx)
	defer done()
	ctx, cancel := context.WithTimeout(ctx, in.saveTimeout(sv.cfg.PauseTimeout))
	defer cancel()
	return sv.saveCheckpoint(ctx, in, id, engine.SaveSpec{Kind: engine.SaveKind(kind)})
}

// snapshotPaused creates a checkpoint from a sandbox's pause checkpoint. If that has only files, so does the new one.
func (sv *saver) snapshotPaused(r *journal.Record, id string, kind types.CheckpointKind) (checkpoint.Manifest, error) {
	if kind == types.CheckpointFiles && r.PausedKind != kind {
		return checkpoint.Manifest{}, errdefs.Unsupportedf("sandbox %s is paused with its memory: resume it before taking a files-only snapshot", r.ID)
	}
	if err := r.CheckDamage(); err != nil {
		return checkpoint.Manifest{}, err
	}
	from, err := sv.saves.Hold(r.Checkpoint)
	if err != nil {
		return checkpoint.Manifest{}, err
	}
	defer from.Release()
	return sv.linkCheckpoint(id, from, false)
}

// stateError returns the error for an operation that the sandbox's state does not allow.
func (in *instance) stateError(r *journal.Record) error {
	switch r.State { //nolint:exhaustive // all other states are stopped or stopping
	case types.StatePaused:
		return errdefs.Conflictf("sandbox %s is paused", r.ID)
	case types.StatePausing, types.StateResuming, types.StateMigrating:
		return errdefs.Conflictf("sandbox %s is %s: try again in a moment", r.ID, r.State)
	default:
	}
	return errdefs.NotFoundf("sandbox %s is %s: %s", r.ID, r.State, stopReason(r))
}

// RemoveCheckpoint deletes a checkpoint once no sandbox is starting from it.
func (a *Agent) RemoveCheckpoint(ctx context.Context, req *agentv1.RemoveCheckpointRequest) (*agentv1.RemoveCheckpointResponse, error) {
	id := req.GetCheckpointId()
	if err := checkpoint.CheckID(id); err != nil {
		return nil, err
	}
	if req.GetBucket() {
		if err := a.artifacts.Transfers.Unstore(ctx, id); err != nil {
			return nil, fmt.Errorf("remove checkpoint %s from the bucket: %w", id, err)
		}
	}
	if m, err := a.saves.Get(id); err != nil || m.Pause {
		return &agentv1.RemoveCheckpointResponse{}, nil //nolint:nilerr // already deleted
	}
	if err := a.saves.Remove(id); err != nil {
		return nil, fmt.Errorf("remove checkpoint %s: %w", id, err)
	}
	a.pools.markStale(func(k poolKey, _ types.TemplateID) bool { return k.Checkpoint == id })
	a.log.InfoContext(ctx, "checkpoint removed", slog.String("op", "remove_checkpoint"), slog.String("checkpoint_id", id))
	return &agentv1.RemoveCheckpointResponse{}, nil
}
