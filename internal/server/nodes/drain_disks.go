package nodes

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/admission"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/migration"
)

// drainGroup moves the sandboxes that share single-node volumes, with those volumes.
func (ns *Manager) drainGroup(ctx context.Context, g *migration.Group, d types.NodeDrain, late bool) {
	a, tried := ns.attemptMove(ctx, g, drainAttempt{drain: d, late: late}, func(rooms cluster.Reservations) error { return ns.migration.MoveGroup(ctx, g, d.All, rooms) })
	if !tried {
		return
	}
	for _, v := range g.Volumes {
		if a.err == nil && v.NodeLocal() && v.Node == g.Node {
			ns.drains.change(g.Node, func(g *drainState) { g.movedVolumes++ })
		}
	}
	for i := range g.Sandboxes {
		own, id := a, g.Sandboxes[i].ID
		if now, ok := ns.cluster.Index.Get(id); ok && now.NodeID != g.Node {
			own.err = nil
		}
		ns.recordMove(ctx, g.Node, id, own)
	}
}

// drainVolumes moves a node's local volumes that no sandbox mounts, and describes those that remain.
func (ns *Manager) drainVolumes(ctx context.Context, node types.NodeID, d types.NodeDrain) (left []string) {
	moved, left := ns.volumes.Drain(ctx, node, func(what string) bool {
		ns.drains.change(node, func(g *drainState) { g.waiting = []string{what} })
		return ns.stillDraining(node, d.StartedAt)
	})
	ns.drains.change(node, func(g *drainState) { g.movedVolumes += moved })
	return left
}

// drainVMs moves a node's VMs one at a time, and describes those that remain.
func (ns *Manager) drainVMs(ctx context.Context, node types.NodeID, d types.NodeDrain) (left []string) {
	for _, v := range ns.vms.OnNode(node) {
		var last failure
		ns.drains.change(node, func(g *drainState) { last = g.failedVMs[v.ID] })
		if rooms, over := ns.drains.takeRoom(node, types.SandboxID(v.ID)); over || time.Since(last.at) >= moveBackoff {
			ns.drains.change(node, func(g *drainState) { g.waiting = []string{"moving VM " + v.Name} })
			if ctx.Err() != nil || !ns.stillDraining(node, d.StartedAt) {
				rooms.Release()
				return append(left, "VM "+v.Name+" not moved: the drain was interrupted")
			}
			err := ns.cluster.Demand.Record(ns.vms.MoveAway(ctx, &v, rooms.Of(0)))
			rooms.Release()
			ns.drains.updateClaim(node, types.SandboxID(v.ID), err, func() *admission.Claim { return ns.vms.ClaimRoom(ctx, &v) })
			if err == nil {
				ns.drains.change(node, func(g *drainState) { g.movedVMs++ })
				continue
			}
			ns.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "VM not moved", slog.String("vm_id", string(v.ID)), cluster.NodeAttr(node), cluster.ErrAttr(err))
			last = failure{reason: err.Error(), at: time.Now()}
			ns.drains.change(node, func(g *drainState) { g.failedVMs[v.ID] = last })
		}
		left = append(left, fmt.Sprintf("VM %s not moved: %s", v.Name, last.reason))
	}
	return left
}
