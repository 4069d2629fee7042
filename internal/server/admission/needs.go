package admission

import (
	"context"
	"errors"
	"fmt"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
)

// MoveNeeds returns what a sandbox needs from another node. A paused one needs only disk space, unless it is resuming.
// Errors: ErrConflict if no other node has a host directory that it mounts, ErrUnavailable.
func (c *Controller) MoveNeeds(ctx context.Context, box *types.Sandbox, resuming bool) (scheduler.Request, error) {
	source, ok := c.cluster.Nodes.Record(box.NodeID)
	if !ok {
		return scheduler.Request{}, errdefs.Unavailablef("sandbox %s: its node %s is not known", box.ID, box.NodeID)
	}
	needs := scheduler.Request{
		Project: box.Project, Resources: box.Resources, Image: box.ImageDigest, Fetch: true, Key: string(box.TemplateID), Engine: box.Engine.NodeCapability(),
		MadeOn: source.Compatibility().For(box),
	}
	if !box.Engine.SavesMemory() {
		needs.MadeOn = needs.MadeOn.ForBoot()
	}
	if box.State == types.StatePaused {
		if !resuming {
			needs.Resources = types.Resources{DiskBytes: box.Resources.DiskBytes}
		}
		needs.MadeOn = RestoreNeeds(box, needs.MadeOn)
		if r, ok := c.cluster.Records.Replica(box.ID); ok && r.Generation == box.Generation && r.MadeOn != nil {
			needs.MadeOn = r.MadeOn // the node may have changed since the pause
		}
	}
	needs.MadeOn = needs.MadeOn.WithGPUs(box.Resources)
	if err := c.volumes.RestrictMove(ctx, box, &needs); err != nil {
		return needs, err
	}
	switch t, err := c.templates.Records.Template(ctx, string(box.TemplateID)); {
	case err == nil:
		if err := cluster.TemplateConstraints(&needs, t); err != nil {
			return needs, err
		}
	case !errors.Is(err, errdefs.ErrNotFound): // a sandbox outlives its template, and then has no template constraints
		return needs, fmt.Errorf("read the template of sandbox %s: %w", box.ID, err)
	}
	err := cluster.ReadConstraints(&needs, box.Metadata)
	return needs, err
}

// RestoreNeeds returns the requirements for restoring a sandbox that was paused on a node. Its files need the gVisor version that wrote them, or
// a newer one.
func RestoreNeeds(box *types.Sandbox, on *types.Compatibility) *types.Compatibility {
	if on != nil && box.PausedKind == types.CheckpointFiles {
		on = on.ForBoot()
	}
	return on.For(box).WithGPUs(box.Resources)
}

// ResumeNeeds returns what an operation needs from a node. Only is set if it has no choice.
func (c *Controller) ResumeNeeds(ctx context.Context, r Resume) scheduler.Request {
	needs, err := c.MoveNeeds(ctx, r.Sandbox, true)
	needs.Resources, needs.Image = cluster.OrElse(r.Size, r.Sandbox.Resources), "" // a move brings the image
	if v, anchored := c.volumes.Anchor(r.Sandbox); anchored && r.Moves {
		needs.Only = v.Node
	} else if err != nil || !r.Moves {
		needs.Only = r.Sandbox.NodeID
	}
	return needs
}
