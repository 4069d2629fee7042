package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/node/checkpoint"
	"github.com/cloister-dev/cloister/internal/node/journal"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// canExtract reports whether the engine can extract a sandbox's files from its memory checkpoint.
func (gs *guests) canExtract(r *journal.Record) bool {
	_, ok := gs.engine.(engine.Extractor)
	return ok && r.Engine.UsesSentry()
}

// bootCold calls resume with a files-only copy of the sandbox's pause checkpoint. After an error the sandbox still has its memory
// checkpoint.
//
// Preconditions: the caller holds in.op, the sandbox is resuming, and there is no guest.
func (sv *saver) bootCold(ctx context.Context, in *instance, resume func() error) error {
	before := in.record()
	files, err := sv.extractFiles(ctx, in)
	if err != nil {
		return err
	}
	r := in.record()
	r.Checkpoint, r.PausedKind, r.PausedBytes = files.ID, files.Kind, files.Bytes
	in.set(&r)
	if err := resume(); err != nil {
		back := in.record()
		back.Checkpoint, back.PausedKind, back.PausedBytes = before.Checkpoint, before.PausedKind, before.PausedBytes
		in.set(&back)
		sv.dropLater(files.ID)
		return err
	}
	sv.guests.releaseLocks(ctx, &before)
	sv.dropLater(before.Checkpoint)
	return nil
}

func (sv *saver) extractFiles(ctx context.Context, in *instance) (none checkpoint.Manifest, err error) {
	ctx, done := in.interruptible(ctx)
	defer done()
	r := in.record()
	extractor, ok := sv.guests.engine.(engine.Extractor)
	if !ok {
		return none, errNoColdBoot(in.id)
	}
	image, err := sv.guests.images.Path(r.ImageDigest)
	if err != nil {
		return none, fmt.Errorf("image of sandbox %s: %w", in.id, err)
	}
	from, err := sv.saves.Hold(r.Checkpoint)
	if err != nil {
		return none, err
	}
	defer from.Release()
	st, err := sv.saves.Begin(wire.NewPauseID(r.ID, r.Generation))
	if err != nil {
		return none, err
	}
	spec := engine.Spec{ID: in.id, Owner: r.Project.String(), RootFS: image, ScratchDir: sv.cfg.ScratchDir, Limits: r.Resources, Checkpoint: from.Dir}
	saved, err := extractor.ExtractFiles(ctx, spec, st.Dir())
	if err != nil {
		return none, errors.Join(fmt.Errorf("extract its files: %w", err), st.Discard())
	}
	m := manifestOf(&r, types.CheckpointFiles)
	m.Pause, m.Bytes = true, saved.Bytes+saved.SharedBytes
	return sv.saves.Commit(st, m)
}

func errNoColdBoot(id types.SandboxID) error {
	return errdefs.Unsupportedf("sandbox %s was paused with its memory, and its engine cannot boot it from its files: resume it, then pause it with --files", id)
}

// suggestCold adds a hint about --cold to the error of a resume that failed because a volume changed, or the engine crashed.
func (gs *guests) suggestCold(r *journal.Record, err error) error {
	crashed := errors.Is(err, errdefs.ErrCrashed) && r.PausedKind == types.CheckpointMemory
	if !crashed && !errors.Is(err, engine.ErrMountChanged) || !gs.canExtract(r) {
		return err
	}
	return fmt.Errorf("%w; `cloister sandbox resume --cold %s` boots it from its files, without its processes", err, r.ID)
}

// releaseLocks frees the volume locks of a paused sandbox that will not resume from its checkpoint.
func (gs *guests) releaseLocks(ctx context.Context, r *journal.Record) {
	holder, ok := gs.engine.(engine.LockHolder)
	if !ok || len(r.Volumes) == 0 || !r.Engine.SavesMemory() {
		return
	}
	from, err := gs.saves.Hold(r.Checkpoint)
	if err != nil {
		return // it is not paused
	}
	defer from.Release()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), gs.cfg.StopTimeout)
	defer cancel()
	if err := holder.ReleaseLocks(ctx, from.Dir); err != nil {
		gs.log.WarnContext(ctx, "volume locks not released yet", slog.String("sandbox_id", string(r.ID)), slog.Any("err", err))
	}
}
