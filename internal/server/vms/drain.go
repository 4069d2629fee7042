package vms

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/admission"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
	"github.com/cloister-dev/cloister/internal/server/waitqueue"
)

// OnNode returns the VMs whose disks are on a node, in all projects.
func (vs *Manager) OnNode(node types.NodeID) []types.VM {
	if vs.cfg.Records == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(vs.cfg.Records.VMs()), func(v types.VM) bool { return v.Node != node })
}

// moveRequest returns what a VM needs from another node. node is empty for any.
func (vs *Manager) moveRequest(v *types.VM, node string) (scheduler.Request, error) {
	ask := scheduler.Request{Project: v.Project, Resources: v.Size(), Engine: EngineName, VMs: vs.Hosts()}
	err := errors.Join(constrain(vs.cluster, &ask, &Request{Node: node}), needNetworks(&ask, v), needHardware(vs.cluster, &ask, &v.Hardware))
	return ask, err
}

// ClaimRoom lets a VM wait for room on another node. It returns nil if something else prevents the move.
func (vs *Manager) ClaimRoom(ctx context.Context, v *types.VM) *admission.Claim {
	ask, err := vs.moveRequest(v, "")
	if err != nil {
		return nil
	}
	ask.Except = map[types.NodeID]bool{}
	for _, n := range vs.cluster.Nodes.List(time.Now()) {
		ask.Except[n.ID] = vs.checkMovable(v, n.ID) != nil
	}
	return vs.cfg.Admission.Claim(ctx, admission.ClaimRequest{Rank: waitqueue.Move, From: v.Node, Needs: []scheduler.Request{ask}})
}

// PlanMove returns the best other node for a VM. Errors: ErrExhausted if none accepts it, ErrConflict if it runs and can resume on none.
func (vs *Manager) PlanMove(v *types.VM) (types.NodeID, error) {
	ask, err := vs.moveRequest(v, "")
	if err != nil {
		return "", err
	}
	d := vs.cluster.Nodes.PlaceAmong(ask, time.Now(), func(n types.Node) bool { return n.ID != v.Node })
	if len(d.Candidates) == 0 {
		err := errdefs.Exhaustedf("no other node can accept VM %s: %s", v.Name, d.Explain(cluster.MaxExplained))
		return "", cluster.Unmet(string(v.ID), &ask, &d, cluster.MarkedAs(err, cluster.ErrNoTarget))
	}
	for _, to := range d.Candidates {
		if err = vs.checkMovable(v, to); err == nil {
			return to, nil
		}
	}
	return "", err
}

// MoveAway moves a VM to the node of room or, if that is nil, to the one that PlanMove chooses. It may use that node's reserved-disk.
// Errors: those of PlanMove and Move.
func (vs *Manager) MoveAway(ctx context.Context, v *types.VM, room *cluster.Reservation) (err error) {
	var to types.NodeID
	if room != nil {
		to = room.Node()
	} else {
		to, err = vs.PlanMove(v)
	}
	if err == nil {
		_, err = vs.move(types.InProject(ctx, v.Project), string(v.ID), string(to), false, room)
	}
	return err
}
