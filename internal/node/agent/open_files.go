package agent

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/node/journal"
)

// writeWait limits how long a save waits for the file API's writes in flight.
const writeWait = 2 * time.Second

// sharedVolumes returns the volumes whose files the file API can replace while the sandbox has them open.
func sharedVolumes(r *journal.Record) (ids []types.VolumeID) {
	for _, v := range r.Volumes {
		if v.Shared && r.Engine.UsesSentry() && !slices.Contains(ids, v.Volume) {
			ids = append(ids, v.Volume)
		}
	}
	return ids
}

// protectOpenFiles delays the file API's writes to a sandbox's volumes during the save of a checkpoint. The returned function ends that, once
// the volumes know which files to retain.
//
// Preconditions: the caller holds in.op.
func (gs *guests) protectOpenFiles(ctx context.Context, in *instance, checkpoint string) (done func()) {
	r := in.record()
	waiting, cancel := context.WithTimeout(ctx, writeWait)
	defer cancel()
	var releases []func()
	for _, id := range sharedVolumes(&r) {
		releases = append(releases, gs.volumes.HoldWrites(waiting, id))
	}
	return func() {
		gs.retainOpenFiles(context.WithoutCancel(ctx), &r, checkpoint, r.RecoveryPoint.Checkpoint)
		for _, release := range releases {
			release()
		}
	}
}

// retainOpenFiles makes a sandbox's volumes retain the files that the given checkpoints have open, and no others.
func (gs *guests) retainOpenFiles(ctx context.Context, r *journal.Record, checkpoints ...string) {
	ctx, cancel := context.WithTimeout(ctx, gs.cfg.StopTimeout)
	defer cancel()
	for _, id := range sharedVolumes(r) {
		files, err := gs.openFiles(r, id, checkpoints)
		if err == nil {
			err = gs.volumes.Retain(ctx, id, r.ID, files)
		}
		if err != nil && !isNotFound(err) {
			gs.log.WarnContext(ctx, "open files not recorded in a volume", slog.String("sandbox_id", string(r.ID)), slog.String("volume_id", string(id)), slog.Any("err", err))
		}
	}
}

func (gs *guests) openFiles(r *journal.Record, volume types.VolumeID, checkpoints []string) (all []engine.OpenFile, err error) {
	e, ok := gs.engine.(engine.Reopener)
	if !ok {
		return nil, nil
	}
	for _, id := range checkpoints {
		from, err := gs.saves.Hold(id)
		if err != nil {
			continue // there is none, or its save has failed
		}
		defer from.Release()
		for _, v := range slices.DeleteFunc(slices.Clone(r.Volumes), func(v types.VolumeMount) bool { return v.Volume != volume }) {
			sub, err := gs.volumes.SubOf(volume, v.SubPath)
			if err != nil {
				return nil, err
			}
			files, err := e.OpenFiles(from.Dir, engine.Mount{Path: v.Path, Sub: sub})
			if err != nil {
				return nil, err
			}
			all = append(all, files...)
		}
	}
	return all, nil
}

// syncOpenFiles updates, in the background, what a sandbox's volumes retain for it.
func (gs *guests) syncOpenFiles(in *instance) {
	if len(sharedVolumes(new(in.record()))) == 0 {
		return
	}
	gs.tasks.run(func(ctx context.Context) {
		if in.lock(ctx, opCleanup) != nil {
			return
		}
		defer gs.release(in)
		switch r := in.record(); {
		case r.Gone():
			gs.retainOpenFiles(ctx, &r)
		case gs.has(in) && r.State != types.StateMigrating:
			gs.retainOpenFiles(ctx, &r, r.Checkpoint, r.RecoveryPoint.Checkpoint)
		}
	})
}
