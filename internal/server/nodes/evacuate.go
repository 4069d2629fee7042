package nodes

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	nodev1 "github.com/cloister-dev/cloister/internal/rpc/gen/node/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// Evacuate has a node pause its sandboxes and shut down its VMs, and waits until other nodes or the bucket have the sandboxes. A deadline of
// 0 means the default. Errors: ErrInvalid, ErrNotFound, ErrUnavailable.
func (ns *Manager) Evacuate(ctx context.Context, idOrName string, deadline time.Duration) (cluster.Node, *agentv1.EvacuateResponse, error) {
	deadline = cmp.Or(deadline, types.DefaultEvacuationDeadline)
	if deadline < time.Second || deadline > types.MaxEvacuationDeadline {
		return cluster.Node{}, nil, errdefs.Invalidf("deadline %s: expected 1s to %s", deadline, types.MaxEvacuationDeadline)
	}
	n, err := ns.GetNode(ctx, idOrName)
	if err != nil {
		return n, nil, err
	}
	agent, err := ns.cluster.Agent(n.ID)
	if err != nil {
		return n, nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, deadline+ns.cluster.Limits.CallDeadline)
	defer cancel()
	resp, err := agent.Evacuate(ctx, &agentv1.EvacuateRequest{Deadline: durationpb.New(deadline)})
	if err != nil {
		return n, nil, fmt.Errorf("evacuate node %s: %w", n.Name, wire.FromNode(n.ID, err))
	}
	return n, resp, nil
}

// cancelEvacuation lets an evacuated node run sandboxes again.
func (ns *Manager) cancelEvacuation(ctx context.Context, n cluster.Node) error {
	if ns.cluster.Nodes.Evacuation(n.ID) < agentv1.Evacuation_EVACUATION_LEAVING || !ns.cluster.Nodes.IsReady(n.ID) {
		return nil // a restart of its daemon ends the evacuation
	}
	agent, err := ns.cluster.Agent(n.ID)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, ns.cluster.Limits.CreateDeadline)
	defer cancel()
	resp, err := agent.Evacuate(ctx, &agentv1.EvacuateRequest{Cancel: true})
	if err != nil {
		return fmt.Errorf("cancel the evacuation of node %s: %w", n.Name, wire.FromNode(n.ID, err))
	}
	ns.cluster.Nodes.UpdateLoad(n.ID, resp.GetLoad())
	return nil
}

// emitEvacuationEvent emits an event if a node has started to evacuate.
func (ns *Manager) emitEvacuationEvent(ctx context.Context, node types.NodeID, was bool) {
	if was || !ns.cluster.Nodes.IsEvacuating(node) {
		return
	}
	ns.cluster.Emit(ctx, cluster.Event{Type: "node_evacuating", NodeID: node, Message: fmt.Sprintf("node %s is saving its sandboxes and shutting down its VMs", ns.cluster.Nodes.NameOf(node))})
}

// evacuationProgress returns what would be lost with a node that is leaving, or nil.
func (ns *Manager) evacuationProgress(node types.NodeID) *nodev1.EvacuationProgress {
	p := ns.migration.Replication.Evacuation(node)
	if p == nil || ns.cluster.Nodes.Evacuation(node) < agentv1.Evacuation_EVACUATION_LEAVING {
		return nil
	}
	stuck := slices.Clone(p.GetStuck())
	for _, name := range ns.vms.NamesOnNode(node) {
		stuck = append(stuck, &agentv1.Remaining{Kind: "vm", Id: name, Reason: "its disk is on this host"})
	}
	for _, name := range ns.volumes.LostWith(node) {
		stuck = append(stuck, &agentv1.Remaining{Kind: "volume", Id: name, Reason: "its files are on this host"})
	}
	return &nodev1.EvacuationProgress{Stored: p.GetStored(), Stuck: stuck, Copying: p.GetCopying()}
}

// removeEvacuated removes the ephemeral nodes whose evacuation is complete, until ctx is done. A node stays while only the bucket has its
// sandboxes, because they are listed under it until another node recovers them.
func (ns *Manager) removeEvacuated(ctx context.Context) {
	const interval = 2 * time.Second // the response of the evacuation arrives first
	var before []types.NodeID
	for !ns.cluster.Limits.Standalone && retry.Wait(ctx, interval) {
		evacuated := ns.cluster.Nodes.Evacuated()
		for _, id := range evacuated {
			live := ns.cluster.Index.OnNode(id, func(e *cluster.Entry) bool { return mustMove(e) || cluster.IsLostWithNode(e) })
			n, err := ns.GetNode(ctx, string(id))
			if err != nil || len(live) > 0 || !slices.Contains(before, id) || ns.cluster.MayDelete(ctx) != nil {
				continue
			}
			if err := ns.Evict(ctx, n, false, true); err != nil {
				ns.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "evacuated node not removed, retrying", cluster.NodeAttr(id), cluster.ErrAttr(err))
			}
		}
		before = evacuated
	}
}
