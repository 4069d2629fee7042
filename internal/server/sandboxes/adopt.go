package sandboxes

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

// UnrecordedSnapshots maps each snapshot without a record to a connected node that has it.
func (c *Checkpoints) UnrecordedSnapshots(ctx context.Context) (map[string]types.NodeID, error) {
	holders := map[string]types.NodeID{}
	for _, n := range c.cluster.Nodes.List(time.Now()) {
		if c.cluster.Nodes.IsReporting(n.ID) {
			for id := range c.cluster.Images.OnNode(n.ID) {
				holders[id] = n.ID
			}
		}
	}
	orphaned, err := c.orphaned(ctx, slices.Collect(maps.Keys(holders)))
	maps.DeleteFunc(holders, func(id string, _ types.NodeID) bool {
		_, is := orphaned[id]
		return !is || strings.HasPrefix(id, forkPrefix)
	})
	return holders, err
}

// AdoptSnapshot creates the record of a node's unrecorded snapshot, in the request's project. Errors: ErrInvalid, ErrConflict if the name
// is taken.
func (c *Checkpoints) AdoptSnapshot(ctx context.Context, node types.NodeID, point *agentv1.Checkpoint, ref string) error {
	name, err := templates.ParseName(ref)
	if err != nil {
		return err
	}
	if err := c.templates.CheckSnapshotName(ctx, name); err != nil {
		return err
	}
	if t, _, err := c.templates.Resolve(ctx, ref); err == nil && t.Project == types.ScopeOf(ctx).Project() && t.Tags[name.Tag].BuildID != "" {
		return errdefs.Conflictf("snapshot %s already exists: choose another name or tag", ref) // moving the tag would delete it
	}
	source, known := c.cluster.Index.Get(types.SandboxID(point.GetSandboxId()))
	if !known {
		source = types.Sandbox{ID: types.SandboxID(point.GetSandboxId()), Secure: true, Engine: types.Engine(point.GetEngine())}
	}
	build := templates.SnapshotBuild(source, name.Tag, point)
	build.CreatedAt = cmp.Or(wire.TimeFromWire(point.GetCreatedAt()), build.CreatedAt)
	if build.OnlyFor = c.cluster.Nodes.RecordOf(node).Reach(); !build.OnlyFor.Serves(types.ScopeOf(ctx).Project()) {
		return errdefs.Conflictf("node %s, which has the snapshot, is dedicated to other projects", c.cluster.Nodes.NameOf(node))
	}
	build.MadeOn = c.cluster.Nodes.Compatibility(node).For(&source)
	out, err := c.templates.RecordSnapshot(ctx, name, build)
	if err != nil {
		return fmt.Errorf("record snapshot %s: %w", ref, err)
	}
	c.cluster.Emit(ctx, cluster.Event{
		Type: "snapshot_created", NodeID: node, Project: out.Template.Project, Message: "snapshot " + out.ID() + " adopted",
		Fields: map[string]string{"template_id": string(out.Template.ID), "build_id": build.ID, "kind": string(out.Build.Checkpoint)},
	})
	return nil
}

// Describe returns a checkpoint that a node has. Fetch transfers nothing in that case.
func (c *Checkpoints) Describe(ctx context.Context, node types.NodeID, id string) (*agentv1.Checkpoint, error) {
	resp, err := cluster.Call(ctx, c.cluster, node, cluster.AgentClient.Fetch, &agentv1.FetchRequest{CheckpointId: id})
	if err != nil {
		return nil, fmt.Errorf("read snapshot %s: %w", id, err)
	}
	return resp.GetCheckpoint(), nil
}
