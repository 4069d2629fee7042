package nodes

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// updateSkew updates a node's clock skew. If the skew changed, it shifts the expiry times of the node's sandboxes.
func (ns *Manager) updateSkew(ctx context.Context, node types.NodeID, theirs, now time.Time) {
	ahead, by := ns.cluster.Nodes.Clocks.Observe(node, theirs, now)
	if by == 0 {
		return
	}
	ns.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "clock skew between a node and the server changed; sandbox timeouts follow the node's clock",
		cluster.NodeAttr(node), slog.Duration("ahead", ahead))
	for _, id := range ns.cluster.Index.OnNode(node, func(e *cluster.Entry) bool { return !e.Sandbox.EndAt.IsZero() && !e.Sandbox.State.Ended() }) {
		ns.cluster.Index.Change(id, now, func(e *cluster.Entry) bool {
			if e.Sandbox.NodeID != node || e.Sandbox.EndAt.IsZero() {
				return false
			}
			e.Sandbox.EndAt = e.Sandbox.EndAt.Add(-by)
			return true
		})
	}
}

// emitDiskEvent emits an event when a node's disk pressure starts or stops. had is the previously reported reason.
func (ns *Manager) emitDiskEvent(ctx context.Context, node types.NodeID, had string) {
	has := ns.cluster.Nodes.DiskPressure(node)
	if (has == "") == (had == "") {
		return
	}
	e := cluster.Event{Type: "node_disk_pressure", NodeID: node, Message: fmt.Sprintf("node %s accepts no new sandboxes: %s", ns.cluster.Nodes.NameOf(node), has)}
	level := slog.LevelWarn
	if has == "" {
		e.Type, e.Message = "node_disk_room", fmt.Sprintf("node %s has enough free disk space again", ns.cluster.Nodes.NameOf(node))
		level = slog.LevelInfo
	}
	ns.cluster.Log.LogAttrs(ctx, level, "node disk pressure changed", cluster.NodeAttr(node), slog.String("reason", has))
	ns.cluster.Emit(ctx, e)
}

// NodeUnreachable records that the link to a node broke. The node receives no new sandboxes until it reports again. Its heartbeat timeout
// still counts from its last report.
func (ns *Manager) NodeUnreachable(id types.NodeID) {
	ns.cluster.Nodes.MarkDisconnected(id, time.Now().UTC())
}

// NodeReachable wakes the work that waited for a node's link. The node becomes ready with its next report.
func (ns *Manager) NodeReachable(types.NodeID) { ns.cluster.Orphans.Kick() }

// onTransition updates a node's sandboxes after its state changed.
func (ns *Manager) onTransition(ctx context.Context, t cluster.Transition) {
	switch {
	case t.To == types.NodeDown:
		ns.markLost(ctx, t)
	case t.From == types.NodeDown && t.To == types.NodeReady:
		ns.markFound(ctx, t.Node)
	}
}

// markLost marks the active sandboxes of a down node as lost. They are not restarted elsewhere, because they are still running if the node is
// only partitioned.
func (ns *Manager) markLost(ctx context.Context, t cluster.Transition) {
	now := time.Now().UTC()
	reason := fmt.Sprintf("its node %s has not responded since %s", t.Name, now.Add(-t.Silent).Format(time.DateTime+" MST"))
	var events []cluster.Event
	for _, id := range ns.cluster.Index.OnNode(t.Node, cluster.IsActive) {
		ns.cluster.Index.Change(id, now, func(e *cluster.Entry) bool {
			if e.Sandbox.NodeID != t.Node || !cluster.IsActive(e) {
				return false
			}
			e.MarkLostWithNode(reason, now)
			events = append(events, cluster.Event{Time: now, Type: "lost", NodeID: t.Node, SandboxID: id, Message: reason})
			return true
		})
	}
	_ = ns.cluster.Lost.Sync(ctx, lostIn(events)...) // its own loop retries, and logs the error
	ns.cluster.EmitAll(ctx, events)
}

// markFound restores the sandboxes that were marked lost while a node was down.
func (ns *Manager) markFound(ctx context.Context, node types.NodeID) {
	now := time.Now().UTC()
	var events []cluster.Event
	for _, id := range ns.cluster.Index.OnNode(node, cluster.IsLostWithNode) {
		ns.cluster.Index.Change(id, now, func(e *cluster.Entry) bool {
			if e.Sandbox.NodeID != node || !cluster.IsLostWithNode(e) {
				return false
			}
			e.MarkFound()
			events = append(events, cluster.Event{Time: now, Type: "found", NodeID: node, SandboxID: id, Message: "its node is responding again"})
			return true
		})
	}
	ns.cluster.EmitAll(ctx, events)
}

// sweepEvery is the interval between heartbeat checks.
const sweepEvery = time.Second

// watchNodes checks heartbeats and emits an event for each node state change, until ctx is done.
func (ns *Manager) watchNodes(ctx context.Context) {
	tick := time.NewTicker(sweepEvery)
	defer tick.Stop()
	for last := time.Now(); ; {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		now := time.Now()
		var stalled time.Duration
		if gap := now.Sub(last); gap > 2*sweepEvery {
			stalled = gap - sweepEvery
		}
		for _, t := range ns.cluster.Nodes.Sweep(now, stalled) {
			ns.recordTransition(ctx, t)
			ns.onTransition(ctx, t)
		}
		last = now
	}
}

func (ns *Manager) recordTransition(ctx context.Context, t cluster.Transition) {
	if t.Quiet {
		ns.cluster.Log.LogAttrs(ctx, slog.LevelDebug, "node changed its state briefly", cluster.NodeAttr(t.Node), slog.String("from", string(t.From)), slog.String("to", string(t.To)))
		return
	}
	level := slog.LevelInfo
	message := t.String()
	if t.To != types.NodeReady && !t.Stopped {
		level = slog.LevelWarn
	}
	ns.cluster.Log.LogAttrs(ctx, level, "node changed its state", cluster.NodeAttr(t.Node), slog.String("from", string(t.From)),
		slog.String("to", string(t.To)), slog.Duration("silent", t.Silent))
	ns.cluster.Emit(ctx, cluster.Event{
		Type: "node_" + string(t.To), NodeID: t.Node, Message: message,
		Fields: map[string]string{"from": string(t.From), "at": t.At.UTC().Format(time.RFC3339Nano)},
	})
}

// Inherit indexes the sandboxes that the previous leader knew on nodes that have not registered with this one. Without it, the sandboxes on
// a dead leader's host would vanish from lists and quotas, and would never be marked lost.
func (ns *Manager) Inherit(ctx context.Context, entries []cluster.Entry) {
	now, nodes := time.Now(), make(map[types.NodeID]bool)
	for _, e := range entries {
		box := &e.Sandbox
		if silent, _ := ns.cluster.Nodes.IsSilent(box.NodeID); !silent || !ns.cluster.IsHome(box.NodeID, box.ID) || ns.cluster.Records.KillPending(box.ID) {
			continue
		}
		e.Sequence, e.Epoch = 0, 0 // any report replaces it
		ns.cluster.Index.Apply(&e, now)
		nodes[box.NodeID] = true
	}
	ns.cluster.Nodes.MarkInherited()
	for id := range nodes {
		if _, down := ns.cluster.Nodes.IsSilent(id); down { // Sweep will not report another transition
			ns.markLost(ctx, cluster.Transition{Node: id, Name: ns.cluster.Nodes.NameOf(id), Silent: now.Sub(ns.cluster.Started)})
		}
	}
}
