package agent

import (
	"context"
	"errors"
	"log/slog"
	"slices"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// UnmountVolume removes a mount from a running sandbox. Repeating the call completes a removal that a crash has interrupted.
func (a *Agent) UnmountVolume(ctx context.Context, req *agentv1.UnmountVolumeRequest) (*agentv1.UnmountVolumeResponse, error) {
	in, err := a.visible(req.GetId())
	if err == nil {
		err = in.lock(ctx, opMount)
	}
	if err != nil {
		return nil, err
	}
	defer a.release(in)
	r := in.record()
	if r.State != types.StateRunning || !in.alive() {
		return nil, in.stateError(&r)
	}
	if err := a.guests.removeMount(context.WithoutCancel(ctx), in, req.GetPath()); err != nil {
		return nil, err
	}
	if in.record().NeedsPoint {
		in.restartPoints(now())
		in.setOperation(opRecoveryPoint)
		a.saver.savePoint(ctx, in)
	}
	r = in.record()
	return &agentv1.UnmountVolumeResponse{Sandbox: wire.SandboxToWire(&r.Sandbox)}, nil
}

// removeMount ends the guest's access and then deletes the record, which reserves the volume. The memory in a recovery point cannot be
// restored without the mount, so the sandbox needs a new point.
//
// Preconditions: the caller holds in.op.
func (gs *guests) removeMount(ctx context.Context, in *instance, path string) error {
	from, ok := gs.engine.(engine.Unmounter)
	if !ok {
		return errdefs.Unsupportedf("node %s cannot remove mounts from a running sandbox", gs.node)
	}
	i := slices.IndexFunc(in.record().Volumes, func(v types.VolumeMount) bool { return v.Path == path })
	if i < 0 {
		return nil
	}
	within, cancel := context.WithTimeout(ctx, mountTimeout)
	defer cancel()
	if err := from.Unmount(within, in.id, path); err != nil {
		return err
	}
	r := in.record()
	v := r.Volumes[i]
	r.Volumes = slices.Concat(r.Volumes[:i], r.Volumes[i+1:])
	r.NeedsPoint = r.NeedsPoint || r.RecoveryPoint.Exists() && r.RecoveryPoint.Kind == types.CheckpointMemory
	message := "volume " + v.Name + " removed from " + path
	if err := gs.apply(ctx, in, r, transition{event: "mounts_set", message: message, line: message, durable: true}); err != nil {
		return err
	}
	if v.Shared && !slices.Contains(sharedVolumes(&r), v.Volume) {
		if err := gs.volumes.Retain(within, v.Volume, in.id, nil); err != nil && !isNotFound(err) {
			gs.log.WarnContext(ctx, "retained files not released", slog.String("sandbox_id", string(in.id)), slog.String("volume_id", string(v.Volume)), slog.Any("err", err))
		}
	}
	return nil
}

// errMountRemoved is the error of a resume from a recovery point that precedes the removal of a mount.
var errMountRemoved = errdefs.Unavailablef("its saved processes need a mount that was removed, so it can only boot from its files")

// resumeOrBoot is resumePaused, which it repeats with only the files after errMountRemoved or an upgrade of the GPU driver.
//
// Preconditions: the caller holds in.op.
func (sv *saver) resumeOrBoot(ctx context.Context, in *instance, w *resumeSpec) error {
	err := sv.resumePaused(ctx, in, w)
	if errors.Is(err, engine.ErrDriverChanged) {
		w.loss = engine.ErrDriverChanged
	}
	if !errors.Is(err, errMountRemoved) && w.loss == nil || in.record().State != types.StatePaused {
		return err
	}
	w.cold = true
	return sv.resumePaused(ctx, in, w)
}
