package sandboxes

import (
	"context"
	"fmt"
	"slices"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/admission"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
	"github.com/cloister-dev/cloister/internal/server/volumes"
)

// Mount mounts a volume in a running sandbox. It is idempotent.
// Errors: ErrInvalid, ErrNotFound, ErrConflict if the sandbox is paused or its node cannot have the volume, ErrUnsupported, ErrUnavailable.
func (c *Manager) Mount(ctx context.Context, id types.SandboxID, req volumes.MountRequest) (box types.Sandbox, err error) {
	ctx, cancel := context.WithTimeout(ctx, c.cluster.Limits.CreateDeadline)
	defer cancel()
	h, release, err := c.lockRunning(ctx, id, "mount a volume")
	if err != nil {
		return box, err
	}
	defer release()
	node, engine := h.Sandbox.NodeID, h.Sandbox.Engine
	if !engine.MountsVolumes() {
		return box, errdefs.Unsupportedf("sandbox %s runs on the engine %s, which does not support volumes", id, engine)
	}
	vols, err := c.volumes.ReserveFor(ctx, &h.Sandbox, req)
	if err != nil {
		return box, err
	}
	defer func() { vols.Release(err) }()
	if err := checkVolumes(engine, vols); err != nil {
		return box, err
	}
	if err := vols.Attach(ctx, node); err != nil {
		return box, err
	}
	resp, err := h.Agent.MountVolume(ctx, &agentv1.MountVolumeRequest{Id: string(id), Mount: wire.MountsToWire(vols.Mounts)[0]})
	if err == nil {
		return c.cluster.IndexResponse(node, resp.GetSandbox())
	}
	err = fmt.Errorf("mount in sandbox %s: %w", id, wire.FromNode(node, err))
	if _, refreshErr := c.cluster.Refresh(ctx, h); refreshErr != nil { // the node records a mount first, and may have reported it
		err = cluster.MarkedAs(err, errdefs.ErrOutcomeUnknown)
	}
	return box, err
}

// Unmount removes the mount at a path from a running sandbox, which releases its volume.
// Errors: ErrInvalid, ErrNotFound, ErrConflict if the sandbox is paused or uses the mount, ErrUnsupported, ErrUnavailable.
func (c *Manager) Unmount(ctx context.Context, id types.SandboxID, path string) (box types.Sandbox, err error) {
	if box, err = c.Get(ctx, id); err != nil {
		return box, err
	}
	if path, err = types.MountPath(path); err != nil {
		return box, err
	}
	ctx, cancel := context.WithTimeout(ctx, box.Resources.SaveTimeout(c.cluster.Limits.CreateDeadline)) // the node may save a recovery point
	defer cancel()
	h, release, err := c.lockRunning(ctx, id, "remove a mount")
	if err != nil {
		return box, err
	}
	defer release()
	if !slices.ContainsFunc(h.Sandbox.Volumes, func(m types.VolumeMount) bool { return m.Path == path }) {
		return box, errdefs.NotFoundf("sandbox %s has no mount at %s", id, path)
	}
	node := h.Sandbox.NodeID
	resp, err := h.Agent.UnmountVolume(ctx, &agentv1.UnmountVolumeRequest{Id: string(id), Path: path})
	if err != nil {
		return box, fmt.Errorf("unmount in sandbox %s: %w", id, wire.FromNode(node, err))
	}
	return c.cluster.IndexResponse(node, resp.GetSandbox())
}

// checkVolumes returns ErrUnsupported if the engine cannot mount one of the reserved volumes.
func checkVolumes(engine types.Engine, vols *volumes.Reservation) error {
	if vols.WrittenHostDir != "" && !engine.WritesHostDirs() {
		return errdefs.Unsupportedf("volume %s is a host directory, in which the engine %s cannot prevent setuid files; mount it read-only, or choose the engine %s",
			vols.WrittenHostDir, engine, types.EngineGVisor)
	}
	return checkRemoteVolume(engine, vols.Remote)
}

// chooseAnother is choose without a node that lacks a host directory, for the reason why.
func (c *Manager) chooseAnother(ctx context.Context, spec *createSpec, t *admission.Ticket, node types.NodeID, why error) (scheduler.Decision, error) {
	if spec.needs.Except == nil {
		spec.needs.Except = map[types.NodeID]bool{}
	}
	spec.needs.Except[node] = true
	d, err := c.choose(ctx, spec, t)
	if err != nil || len(d.Candidates) > 0 {
		return d, err
	}
	if len(spec.needs.Except) < len(c.cluster.Nodes.Schedulable()) { // a node that has it may be full
		return d, fmt.Errorf("%w; %s", cluster.PlacementError(d), why.Error())
	}
	return d, why
}
