package agent

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// mountTimeout limits the engine's part of a mount in a running sandbox.
const mountTimeout = time.Minute

// MountVolume mounts a volume in a running sandbox. Repeating the call completes a mount that a crash has interrupted.
func (a *Agent) MountVolume(ctx context.Context, req *agentv1.MountVolumeRequest) (*agentv1.MountVolumeResponse, error) {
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
	if err := a.guests.addMount(ctx, in, wire.MountsFromWire([]*agentv1.VolumeMount{req.GetMount()})[0]); err != nil {
		return nil, plainMountError(err)
	}
	a.guests.adoptVolumes(ctx, in)
	r = in.record()
	return &agentv1.MountVolumeResponse{Sandbox: wire.SandboxToWire(&r.Sandbox)}, nil
}

// addMount records a mount and then makes it. A restore adds a recorded mount that the guest lacks, but fails for one without a record.
//
// Preconditions: the caller holds in.op.
func (gs *guests) addMount(ctx context.Context, in *instance, v types.VolumeMount) error {
	to, ok := gs.engine.(mounter)
	if !ok {
		return errdefs.Unsupportedf("node %s cannot mount volumes into a running sandbox", gs.node)
	}
	m, err := gs.mountFor(ctx, new(in.record()), v, !v.ReadOnly)
	if err != nil {
		return err
	}
	ctx, before := context.WithoutCancel(ctx), in.record().Volumes
	repeated := slices.Contains(before, v)
	if !repeated {
		if slices.ContainsFunc(before, func(o types.VolumeMount) bool { return o.Path == v.Path }) {
			return errdefs.Conflictf("sandbox %s already has a mount at %s", in.id, v.Path)
		}
		if err := gs.putMounts(ctx, in, append(slices.Clone(before), v), "volume "+v.Name+" added at "+v.Path); err != nil {
			return err
		}
	}
	within, cancel := context.WithTimeout(ctx, mountTimeout)
	defer cancel()
	switch err = to.Mount(within, in.id, m); {
	case err == nil, repeated && errors.Is(err, errdefs.ErrConflict):
		return nil
	case repeated, within.Err() != nil: // the guest may have the mount
		return err
	}
	return errors.Join(err, gs.putMounts(ctx, in, before, "volume "+v.Name+" removed, because its mount failed"))
}

func (gs *guests) putMounts(ctx context.Context, in *instance, volumes []types.VolumeMount, message string) error {
	r := in.record()
	r.Volumes = volumes
	return gs.apply(ctx, in, r, transition{event: "mounts_set", message: message, line: message})
}
