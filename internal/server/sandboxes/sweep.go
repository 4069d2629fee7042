package sandboxes

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

const (
	// maxSweeps limits the queue of sweeps. If it is full, a node waits for the next sweep of all nodes.
	maxSweeps  = 64
	sweepEvery = 5 * time.Minute
)

// sweepJob is the checkpoints that a node listed at registration.
type sweepJob struct {
	node        types.NodeID
	checkpoints []string
}

// OfferSweep queues a sweep of a node's checkpoints and images.
func (c *Manager) OfferSweep(node types.NodeID, checkpoints []string) {
	select {
	case c.sweeps <- sweepJob{node: node, checkpoints: checkpoints}:
	default:
	}
}

// runSweeps deletes what a server crash or a missed deletion left on nodes: checkpoints and images without a record.
func (c *Manager) runSweeps(ctx context.Context) {
	tick := time.NewTicker(sweepEvery)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			c.SweepAll(ctx)
		case r := <-c.sweeps:
			c.sweepOrLog(ctx, r)
		}
	}
}

// SweepAll deletes the orphaned checkpoints and images of the connected nodes.
func (c *Manager) SweepAll(ctx context.Context) {
	for _, n := range c.cluster.Nodes.List(time.Now()) {
		if c.cluster.Nodes.IsReporting(n.ID) {
			held := slices.Collect(maps.Keys(c.cluster.Nodes.Images(n.ID)))
			c.sweepOrLog(ctx, sweepJob{node: n.ID, checkpoints: held})
		}
	}
}

// sweepOrLog deletes nothing if the records may be older than the node.
func (c *Manager) sweepOrLog(ctx context.Context, r sweepJob) {
	if c.cluster.MayDelete(cluster.Automatic(ctx)) != nil || c.cluster.Limits.Standalone {
		return
	}
	if err := errors.Join(c.sweep(ctx, r), c.templates.SweepImages(ctx, r.node)); err != nil {
		c.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "sweep failed, retrying later", cluster.NodeAttr(r.node), cluster.ErrAttr(err))
	}
}

// orphaned returns the checkpoints that have no record. It checks the in-flight set before the records, so a checkpoint in neither is
// orphaned.
func (c *Manager) orphaned(ctx context.Context, checkpoints []string) (map[string]struct{}, error) {
	left := orphanCandidates(checkpoints, c.saving.has)
	if len(left) == 0 {
		return left, nil
	}
	all, err := c.templates.Select(ctx, templates.UsingAny(left)...)
	if err != nil {
		return nil, fmt.Errorf("read the templates: %w", err)
	}
	for _, t := range all {
		for _, b := range t.Builds {
			delete(left, b.ID)
		}
	}
	for _, kept := range c.cluster.Records.AllReplicas() {
		delete(left, kept.Checkpoint)
	}
	return left, nil
}

// sweep deletes a node's orphaned checkpoints.
func (c *Manager) sweep(ctx context.Context, r sweepJob) error {
	left, err := c.orphaned(ctx, r.checkpoints)
	if err != nil || len(left) == 0 {
		return err
	}
	agent, err := c.cluster.Agent(r.node)
	if err != nil {
		return err
	}
	for id := range left {
		if err := c.sweepOne(ctx, cluster.Handle{Sandbox: types.Sandbox{NodeID: r.node}, Agent: agent}, id); err != nil {
			return err
		}
	}
	return nil
}

func (c *Manager) sweepOne(ctx context.Context, h cluster.Handle, id string) error {
	ctx, cancel := context.WithTimeout(ctx, c.cluster.Limits.CallDeadline)
	defer cancel()
	_, err := h.Agent.RemoveCheckpoint(ctx, &agentv1.RemoveCheckpointRequest{CheckpointId: id})
	if err != nil {
		return fmt.Errorf("remove checkpoint %s: %w", id, wire.FromNode(h.Sandbox.NodeID, err))
	}
	c.cluster.Nodes.SetImage(h.Sandbox.NodeID, id, false)
	c.cluster.Log.LogAttrs(ctx, slog.LevelInfo, "orphaned checkpoint removed", cluster.NodeAttr(h.Sandbox.NodeID), slog.String("checkpoint_id", id))
	return nil
}

// buildIDPattern matches the IDs from templates.NewBuildID.
var buildIDPattern = regexp.MustCompile(`^[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}$`)

// orphanCandidates returns the checkpoints that a server named and that are not in flight. Other names belong to the node.
func orphanCandidates(checkpoints []string, busy func(string) bool) map[string]struct{} {
	out := make(map[string]struct{})
	for _, id := range checkpoints {
		if buildIDPattern.MatchString(strings.TrimPrefix(id, forkPrefix)) && !busy(id) {
			out[id] = struct{}{}
		}
	}
	return out
}
