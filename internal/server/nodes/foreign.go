package nodes

import (
	"context"
	"log/slog"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// maxForeign limits the placement reads that one report can cause by listing other nodes' sandboxes.
const maxForeign = 256

// foreignFilter filters out a node's reports about sandboxes that belong to other nodes.
type foreignFilter struct {
	nodes *Manager
	node  types.NodeID
	read  int
	ids   []types.SandboxID
}

// isForeign reports whether a sandbox belongs to another node. It checks the store, because another server may have moved it. A live foreign copy
// is queued for the migration reconciler.
func (f *foreignFilter) isForeign(ctx context.Context, box *types.Sandbox, now time.Time) bool {
	c := f.nodes
	if c.cluster.Limits.Standalone || c.mayReport(box) {
		return false
	}
	if f.read++; f.read <= maxForeign {
		if err := c.cluster.ReloadPlacement(ctx, box.ID); err == nil && c.mayReport(box) {
			return false
		}
		if !box.State.Ended() {
			c.cluster.Orphans.Add(*box, now)
		}
	}
	if _, known := c.cluster.Index.Get(box.ID); known || !box.State.Ended() { // a new leader has no record of a killed sandbox's move
		f.ids = append(f.ids, box.ID)
	}
	return true
}

func (ns *Manager) mayReport(box *types.Sandbox) bool {
	if p, ok := ns.cluster.Records.Placement(box.ID); ok {
		return cluster.MayReport(&p, box)
	}
	if cluster.MayReport(nil, box) {
		return true
	}
	known, _ := ns.cluster.Index.Get(box.ID) // a kill can delete the placement before the node reports it
	return box.State.Ended() && known.NodeID == box.NodeID
}

// log logs the ignored changes.
func (f *foreignFilter) log(ctx context.Context) {
	if len(f.ids) > 0 {
		f.nodes.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "ignoring a node's report of sandboxes that belong to other nodes", cluster.NodeAttr(f.node),
			slog.Int("count", len(f.ids)), slog.String("sandbox_id", string(f.ids[0])))
	}
}
