package sandboxes

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/store"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

// SnapshotRequest describes a snapshot to create.
type SnapshotRequest struct {
	// Name is [namespace/]alias[:tag]. If it is empty, the snapshot has only an ID.
	Name string
	// Kind is the kind of checkpoint: memory by default.
	Kind types.CheckpointKind
}

// CreateSnapshot takes a snapshot of a running or paused sandbox, which retains its state. If the name exists, its tag moves to the new
// snapshot. The checkpoint is written before the record, so no record lacks its data. Errors: ErrInvalid, ErrNotFound, ErrConflict if the
// name belongs to a template that is not a snapshot, ErrExhausted, ErrUnavailable.
func (c *Manager) CreateSnapshot(ctx context.Context, id types.SandboxID, req SnapshotRequest) (templates.Snapshot, error) {
	for _, attempt := range types.DeliveryOf(ctx).Abandoned { // an attempt is the ID of its build
		if taken, err := c.templates.SnapshotOfBuild(ctx, attempt); !errors.Is(err, errdefs.ErrNotFound) {
			return taken, err
		}
	}
	return c.takeSnapshot(ctx, id, req)
}

func (c *Manager) takeSnapshot(ctx context.Context, id types.SandboxID, req SnapshotRequest) (templates.Snapshot, error) {
	name := templates.Name{Tag: types.DefaultTag}
	if req.Name != "" {
		var err error
		if name, err = templates.ParseName(req.Name); err != nil {
			return templates.Snapshot{}, err
		}
		if err := c.templates.CheckSnapshotName(ctx, name); err != nil {
			return templates.Snapshot{}, err
		}
	}
	if _, err := wire.KindToWire(req.Kind); err != nil {
		return templates.Snapshot{}, err
	}
	h, err := c.cluster.Resolve(ctx, id)
	if err == nil {
		err = c.cluster.AwaitUsage(ctx, h.Sandbox.Project, "")
	}
	if err != nil {
		return templates.Snapshot{}, err
	}
	kind, err := c.saveKind(h.Sandbox.Project, h.Sandbox.Engine, req.Kind, filesOnlySave)
	if err != nil {
		return templates.Snapshot{}, fmt.Errorf("snapshot sandbox %s: %w", id, err)
	}
	if len(h.Sandbox.Volumes) > 0 && kind == agentv1.CheckpointKind_CHECKPOINT_KIND_MEMORY {
		return templates.Snapshot{}, errdefs.Conflictf("sandbox %s has the volume %s, which a memory snapshot cannot include; save only its files with the kind %q (`cloister sandbox snapshot --files`)",
			id, h.Sandbox.Volumes[0].Name, types.CheckpointFiles)
	}
	ctx, cancel := context.WithTimeout(ctx, h.Sandbox.Resources.SaveTimeout(c.cluster.Limits.CreateDeadline))
	defer cancel()
	msg := &agentv1.SnapshotRequest{Id: string(id), CheckpointId: cmp.Or(types.DeliveryOf(ctx).Attempt, templates.NewBuildID()), Kind: kind}
	defer c.Checkpoints.protect(msg.GetCheckpointId())()
	point, err := c.save(ctx, &h, msg)
	if err != nil {
		return templates.Snapshot{}, fmt.Errorf("snapshot sandbox %s: %w", id, err)
	}
	made := templates.SnapshotBuild(h.Sandbox, name.Tag, point)
	made.OnlyFor = c.cluster.Nodes.RecordOf(h.Sandbox.NodeID).Reach()
	made.MadeOn = c.cluster.Nodes.Compatibility(h.Sandbox.NodeID).For(&h.Sandbox)
	out, err := c.templates.RecordSnapshot(ctx, name, made)
	if err != nil {
		if !errors.Is(err, store.ErrUnconfirmed) { // otherwise the next sweep removes it if it has no record
			c.Checkpoints.discard(ctx, h.Sandbox.NodeID, msg.GetCheckpointId())
		}
		return templates.Snapshot{}, fmt.Errorf("snapshot sandbox %s: %w", id, err)
	}
	c.cluster.Emit(ctx, cluster.Event{
		Type: "snapshot_created", NodeID: h.Sandbox.NodeID, SandboxID: id, Message: "snapshot " + out.ID() + " saved",
		Fields: map[string]string{"template_id": string(out.Template.ID), "build_id": out.Build.ID, "kind": string(out.Build.Checkpoint)},
	})
	return out, nil
}

// save creates a checkpoint on the node, and cleans up if the outcome is unknown. It updates h if the sandbox moves first.
func (c *Manager) save(ctx context.Context, h *cluster.Handle, msg *agentv1.SnapshotRequest) (*agentv1.Checkpoint, error) {
	resp, err := cluster.Command(ctx, c.cluster, h, cluster.AgentClient.Snapshot, msg)
	switch {
	case errors.Is(err, errdefs.ErrNotFound):
		return nil, cluster.NotFound(h.Sandbox.ID)
	case err != nil:
		if errors.Is(err, errdefs.ErrUnavailable) { // it may exist despite the error
			c.Checkpoints.discard(ctx, h.Sandbox.NodeID, msg.GetCheckpointId())
		}
		return nil, err
	}
	c.cluster.Images.Set(h.Sandbox.NodeID, msg.GetCheckpointId(), true)
	return resp.GetCheckpoint(), nil
}
