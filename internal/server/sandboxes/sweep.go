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
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

const (
	// maxSweeps limits the queue of sweeps. If it is full, a node waits for the next sweep of all nodes.
	maxSweeps  = 64
	sweepEvery = 5 * time.Minute
)

// Checkpoints tracks the checkpoints that the server creates on nodes. It deletes those that have no record, or adopts them after a
// restore. It is safe for concurrent use.
type Checkpoints struct {
	cluster   *cluster.Cluster
	templates *templates.Manager
	// saving has the IDs of the checkpoints that are being created and have no record yet.
	saving sync.Map
	// sweeps passes the checkpoints of registering nodes to runSweeps.
	sweeps chan sweepJob
}

func newCheckpoints(cl *cluster.Cluster, ts *templates.Manager) *Checkpoints {
	return &Checkpoints{cluster: cl, templates: ts, sweeps: make(chan sweepJob, maxSweeps)}
}

// protect exempts a new checkpoint from sweeps until end is called.
func (c *Checkpoints) protect(id string) (end func()) {
	c.saving.Store(id, true)
	return func() { c.saving.Delete(id) }
}

// sweepJob is the checkpoints that a node listed at registration.
type sweepJob struct {
	node        types.NodeID
	checkpoints []string
}

// OfferSweep queues a sweep of a node's checkpoints and images.
func (c *Checkpoints) OfferSweep(node types.NodeID, checkpoints []string) {
	select {
	case c.sweeps <- sweepJob{node: node, checkpoints: checkpoints}:
	default:
	}
}

// runSweeps deletes what a server crash or a missed deletion left on nodes: checkpoints and images without a record.
func (c *Checkpoints) runSweeps(ctx context.Context) {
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
func (c *Checkpoints) SweepAll(ctx context.Context) {
	for _, n := range c.cluster.Nodes.List(time.Now()) {
		if c.cluster.Nodes.IsReporting(n.ID) {
			held := slices.Collect(maps.Keys(c.cluster.Images.OnNode(n.ID)))
			c.sweepOrLog(ctx, sweepJob{node: n.ID, checkpoints: held})
		}
	}
}

// sweepOrLog deletes nothing if the records may be older than the node.
func (c *Checkpoints) sweepOrLog(ctx context.Context, r sweepJob) {
	if c.cluster.MayDelete(cluster.Automatic(ctx)) != nil || c.cluster.Limits.Standalone {
		return
	}
	if err := errors.Join(c.sweep(ctx, r), c.templates.SweepImages(ctx, r.node)); err != nil {
		c.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "sweep failed, retrying later", cluster.NodeAttr(r.node), cluster.ErrAttr(err))
	}
}

// orphaned returns the checkpoints that have no record. It checks the in-flight set before the records, so a checkpoint in neither is
// orphaned.
func (c *Checkpoints) orphaned(ctx context.Context, checkpoints []string) (map[string]struct{}, error) {
	left := map[string]struct{}{}
	for _, id := range checkpoints { // other names belong to the node
		if _, saving := c.saving.Load(id); !saving && buildIDPattern.MatchString(strings.TrimPrefix(id, forkPrefix)) {
			left[id] = struct{}{}
		}
	}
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
func (c *Checkpoints) sweep(ctx context.Context, r sweepJob) error {
	left, err := c.orphaned(ctx, r.checkpoints)
	if err != nil {
		return err
	}
	for id := range left {
		if err := c.remove(ctx, r.node, id); err != nil {
			return fmt.Errorf("remove checkpoint %s: %w", id, err)
		}
		c.cluster.Log.LogAttrs(ctx, slog.LevelInfo, "orphaned checkpoint removed", cluster.NodeAttr(r.node), slog.String("checkpoint_id", id))
	}
	return nil
}

// discard deletes an unneeded checkpoint from a node, even if ctx is canceled. After a failure, a sweep deletes it.
func (c *Checkpoints) discard(ctx context.Context, node types.NodeID, id string) {
	if err := c.remove(context.WithoutCancel(ctx), node, id); err != nil {
		c.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "checkpoint not removed", cluster.NodeAttr(node), slog.String("checkpoint_id", id), cluster.ErrAttr(err))
	}
}

// discardAll discards a checkpoint on the nodes that have fetched it, and then on its source.
func (c *Checkpoints) discardAll(ctx context.Context, source types.NodeID, id string) {
	others := slices.DeleteFunc(c.cluster.Images.Holders(id), func(node types.NodeID) bool { return node == source })
	for _, node := range append(others, source) {
		c.discard(ctx, node, id)
	}
}

func (c *Checkpoints) remove(ctx context.Context, node types.NodeID, id string) error {
	if _, err := cluster.Call(ctx, c.cluster, node, cluster.AgentClient.RemoveCheckpoint, &agentv1.RemoveCheckpointRequest{CheckpointId: id}); err != nil {
		return err
	}
	c.cluster.Images.Set(node, id, false)
	return nil
}

// buildIDPattern matches the IDs from templates.NewBuildID.
var buildIDPattern = regexp.MustCompile(`^[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}$`)
