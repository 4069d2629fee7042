package nodes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// RemoveNode permanently removes a node from the cluster. It first recovers the node's paused sandboxes from their replicas. If the node is down,
// the request is the operator's statement that its host is off, and its other sandboxes return to their replicated recovery points. All its
// other data is lost. Errors: ErrNotFound; ErrConflict for a reachable node with sandboxes, unless force is set.
func (ns *Manager) RemoveNode(ctx context.Context, idOrName string, force bool) error {
	return ns.removeNode(ctx, idOrName, removal{force: force, hostIsOff: true})
}

// ExpelNode is a forced RemoveNode without any statement about the host.
func (ns *Manager) ExpelNode(ctx context.Context, idOrName string) error {
	return ns.removeNode(ctx, idOrName, removal{force: true})
}

// removal has the options of a node's removal.
type removal struct {
	// force abandons what only the node has. away means that the node cannot be sent commands.
	force, away bool
	// hostIsOff is an operator's statement. Without it, the guests of a node that is down may still run.
	hostIsOff bool
}

func (ns *Manager) removeNode(ctx context.Context, idOrName string, how removal) error {
	if ns.cluster.Limits.Standalone {
		return errdefs.Unsupportedf("remove node %s: only the server can remove nodes; run the command there, or run `cloister leave` on the node", idOrName)
	}
	n, err := ns.GetNode(ctx, idOrName)
	if errors.Is(err, errdefs.ErrNotFound) {
		return ns.removeUnregistered(ctx, idOrName, err)
	}
	if err != nil {
		return err
	}
	if err := ns.cluster.AwaitNode(ctx, n.ID); err != nil && !how.force {
		return err
	}
	if err := ns.awaitVerdict(ctx, n); err != nil {
		return err
	}
	if err := ns.members.RevokePodTokens(ctx); err != nil { // first, so that the node cannot rejoin in between
		return err
	}
	how.away = ns.cluster.Nodes.IsDown(n.ID)
	return ns.evict(ctx, n, how)
}

// awaitVerdict waits until a suspect node with replicated recovery points is ready or down. Its removal would otherwise kill the sandboxes
// that it recovers a few seconds later.
func (ns *Manager) awaitVerdict(ctx context.Context, n cluster.Node) error {
	const poll = 100 * time.Millisecond
	if len(ns.cluster.Index.OnNode(n.ID, func(e *cluster.Entry) bool { return ns.cluster.Points.Has(e.Sandbox.ID) })) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, ns.cluster.Limits.DownAfter+time.Second)
	defer cancel()
	for ns.cluster.Nodes.Has(n.ID) && !ns.cluster.Nodes.IsReady(n.ID) && !ns.cluster.Nodes.IsDown(n.ID) {
		if !retry.Wait(ctx, poll) {
			return errdefs.Unavailablef("node %s is unreachable, and its sandboxes can be recovered only once it is down: retry when `cloister node ls` shows that", n.Name)
		}
	}
	return nil
}

// removeUnregistered removes a node that joined but never registered. It returns unknown if there is none.
func (ns *Manager) removeUnregistered(ctx context.Context, idOrName string, unknown error) error {
	all, err := ns.members.ListMembers(ctx)
	if err != nil {
		return err
	}
	for _, m := range all {
		if m.Role == types.RoleNode && (m.ID == idOrName || m.Name == idOrName) {
			return errors.Join(ns.members.RevokePodTokens(ctx), ns.members.Remove(ctx, m.Member))
		}
	}
	return unknown
}

// Evict removes a node whose host may still be on. away means that the node cannot be sent commands.
func (ns *Manager) Evict(ctx context.Context, n cluster.Node, force, away bool) error {
	return ns.evict(ctx, n, removal{force: force, away: away})
}

func (ns *Manager) evict(ctx context.Context, n cluster.Node, how removal) error {
	force, away := how.force, how.away
	here := ns.cluster.Index.OnNode(n.ID, func(e *cluster.Entry) bool { return !e.Sandbox.State.Ended() })
	if err := cmp.Or(ns.CheckEmpty(n.ID, n.Name, away), ns.checkWriters(n, how)); err != nil && !force {
		return err
	}
	if ns.cluster.Restoring.Load() { // before an older replica can be recovered
		if err := ns.migration.AdoptMoved(ctx, n.ID); err != nil {
			return fmt.Errorf("remove node %s: %w", n.Name, err)
		}
	}
	if err := ns.migration.RecoverAll(ctx, n.ID); err != nil {
		if !force {
			return fmt.Errorf("remove node %s: %w; use --force to abandon its paused sandboxes", n.Name, err)
		}
		ns.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "paused sandboxes abandoned", cluster.NodeAttr(n.ID), cluster.ErrAttr(err))
	}
	if !away {
		err := ns.killAll(ctx, n)
		if force && errors.Is(err, errdefs.ErrUnavailable) { // it has just stopped and is not marked down yet
			ns.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "sandboxes of an unreachable node abandoned", cluster.NodeAttr(n.ID), cluster.ErrAttr(err))
			err = nil
		}
		if err != nil {
			return err
		}
	}
	if err := ns.settlePoints(ctx, n.ID, how); err != nil {
		return fmt.Errorf("remove node %s: %w", n.Name, err)
	}
	ctx = context.WithoutCancel(ctx) // the removal closes the connection of a node that requested it
	if err := ns.deleteNodeRecords(ctx, n.ID); err != nil {
		return fmt.Errorf("remove node %s: %w", n.Name, err)
	}
	ns.cluster.Log.LogAttrs(ctx, slog.LevelInfo, "node removed", cluster.NodeAttr(n.ID), slog.Int("sandboxes", len(here)), slog.Bool("force", force))
	ns.cluster.Emit(ctx, cluster.Event{Type: "node_removed", NodeID: n.ID, Message: fmt.Sprintf("node %s removed", n.Name)})
	return nil
}

// settlePoints decides what becomes of the replicated recovery points of a node that is about to be removed.
func (ns *Manager) settlePoints(ctx context.Context, node types.NodeID, how removal) error {
	down := ns.cluster.Nodes.IsDown(node)
	if how.force && !down { // it asks for their kill
		if err := ns.forgetPoints(ctx, node, func(e *cluster.Entry) bool { return !e.Sandbox.State.Ended() }); err != nil {
			return err
		}
	}
	return ns.migration.RecordRemoval(ctx, node, !down || !how.hostIsOff)
}

// checkWriters returns ErrConflict if a removal would release a volume that a guest may still be the only writer of.
func (ns *Manager) checkWriters(n cluster.Node, how removal) error {
	writers := ns.cluster.Index.OnNode(n.ID, func(e *cluster.Entry) bool {
		return (cluster.IsLostWithNode(e) || cluster.IsActive(e)) && slices.ContainsFunc(e.Sandbox.Volumes, func(m types.VolumeMount) bool { return !m.Shared && !m.ReadOnly })
	})
	if len(writers) == 0 || how.hostIsOff {
		return nil
	}
	return errdefs.Conflictf("sandbox %s may still write to a volume on node %s: power off its host, and run `cloister node rm %[2]s`", writers[0], n.Name)
}

// hasOnlyPoint reports whether the node of a recoverable sandbox has the only copy of its recovery point.
func (ns *Manager) hasOnlyPoint(e *cluster.Entry) bool {
	return e.Sandbox.AwaitsRecovery() && !ns.cluster.Points.Protects(&e.Sandbox)
}

// CheckEmpty returns ErrConflict if the removal of a node would lose volumes or VMs, or would kill sandboxes. Those of a node that is away
// do not count.
func (ns *Manager) CheckEmpty(id types.NodeID, name string, away bool) error {
	here := ns.cluster.Index.OnNode(id, func(e *cluster.Entry) bool { return !e.Sandbox.State.Ended() || ns.hasOnlyPoint(e) })
	if len(here) > 0 && !away {
		return errdefs.Conflictf("node %s has %d sandboxes; move them with `cloister node drain %s`, or kill them with --force", name, len(here), name)
	}
	advice := "move them with `cloister node drain --all " + name + "`, or abandon them with --force"
	if away {
		advice = "start the node and " + advice
	}
	if disks := ns.volumes.CountLostWith(id); disks > 0 {
		return errdefs.Conflictf("node %s has %d volumes, whose files would be lost; %s", name, disks, advice)
	}
	if machines := ns.vms.CountOnNode(id); machines > 0 {
		return errdefs.Conflictf("node %s has the disks of %d VMs, which would be lost; %s", name, machines, advice)
	}
	return nil
}

// LeaveNode removes a node at its own request. If its daemon is not running, only replicated sandboxes survive. Errors: ErrConflict if it
// has others, unless force is set.
func (ns *Manager) LeaveNode(ctx context.Context, id types.NodeID, force bool) error {
	n, err := ns.GetNode(ctx, string(id))
	if err != nil {
		return err
	}
	if err := ns.cluster.AwaitNode(ctx, id); err != nil && !force {
		return err
	}
	_, err = ns.cluster.Agent(id)
	away := err != nil || !ns.cluster.Nodes.IsReady(id)
	if away && !force {
		only := ns.cluster.Index.OnNode(id, func(e *cluster.Entry) bool {
			_, kept := ns.cluster.Records.Replica(e.Sandbox.ID)
			return cluster.IsLostWithNode(e) || !e.Sandbox.State.Ended() && !kept || ns.hasOnlyPoint(e)
		})
		if len(only) > 0 {
			return errdefs.Conflictf("node %s has %d sandboxes that no other node has; start the node and move them with `cloister node drain %s`, or kill them with --force",
				n.Name, len(only), n.Name)
		}
	}
	if force {
		if err := ns.forgetPoints(ctx, id, func(*cluster.Entry) bool { return true }); err != nil {
			return err
		}
	}
	return ns.Evict(ctx, n, force, away)
}

// forgetPoints keeps the selected sandboxes of a node from returning to their recovery points.
func (ns *Manager) forgetPoints(ctx context.Context, node types.NodeID, selected func(*cluster.Entry) bool) error {
	for _, id := range ns.cluster.Index.OnNode(node, selected) {
		if err := ns.cluster.Points.Delete(ctx, id); err != nil {
			return err
		}
	}
	return nil
}

// killAll kills all sandboxes on a reachable node.
func (ns *Manager) killAll(ctx context.Context, n cluster.Node) error {
	for _, id := range ns.cluster.Index.OnNode(n.ID, func(e *cluster.Entry) bool { return !e.Sandbox.State.Ended() }) {
		if err := ns.sandboxes.Kill(ctx, id); err != nil && !errors.Is(err, errdefs.ErrNotFound) {
			return fmt.Errorf("remove node %s: %w", n.Name, err)
		}
	}
	return nil
}

// deleteNodeRecords deletes a node's records. The membership goes first, so that the node cannot reconnect midway.
func (ns *Manager) deleteNodeRecords(ctx context.Context, id types.NodeID) error {
	if err := ns.members.Remove(ctx, types.Member{Role: types.RoleNode, ID: string(id)}); err != nil {
		return err
	}
	if err := ns.records.DeleteNode(ctx, id); err != nil && !errors.Is(err, errdefs.ErrNotFound) {
		return err
	}
	if err := ns.settings.DeleteNodeSettings(ctx, id); err != nil {
		return err
	}
	ns.cluster.Nodes.Remove(id)
	ns.migration.Replication.Forget(id)
	for _, box := range ns.cluster.Index.OnNode(id, func(*cluster.Entry) bool { return true }) {
		if ns.cluster.Points.Has(box) {
			continue // the replication loop recovers it, now that its node cannot return
		}
		ns.cluster.Tombstone(box, "its node was removed from the cluster")
		ns.cluster.Orphans.Ended(box)
	}
	for _, p := range ns.cluster.Records.AllPlacements() {
		if err := ns.migration.DropStale(ctx, p.ID, id); err != nil {
			return err
		}
	}
	return nil
}
