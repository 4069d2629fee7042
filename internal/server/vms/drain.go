package vms

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
)

// OnNode returns the VMs whose disks are on a node, in all projects.
func (vs *Manager) OnNode(node types.NodeID) []types.VM {
	if vs.cfg.Records == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(vs.cfg.Records.VMs()), func(v types.VM) bool { return v.Node != node })
}

// PlanMove returns the best other node for a VM. Errors: ErrExhausted if none accepts it, ErrConflict if it runs and can resume on none.
func (vs *Manager) PlanMove(v *types.VM) (types.NodeID, error) {
	ask := scheduler.Request{Project: v.Project, Resources: v.Size(), Engine: EngineName, VMs: vs.Hosts()}
	if err := errors.Join(constrain(vs.cluster, &ask, &Request{}), needNetworks(&ask, v), needHardware(vs.cluster, &ask, &v.Hardware)); err != nil {
		return "", err
	}
	d := vs.cluster.Nodes.PlaceAmong(ask, time.Now(), func(n types.Node) bool { return n.ID != v.Node })
	if len(d.Candidates) == 0 {
		return "", cluster.Unmet(string(v.ID), &ask, &d, errdefs.Exhaustedf("no other node can accept VM %s: %s", v.Name, d.Explain(cluster.MaxExplained)))
	}
	var err error
	for _, to := range d.Candidates {
		if err = vs.checkMovable(v, to); err == nil {
			return to, nil
		}
	}
	return "", err
}

// MoveAway moves a VM to the node that PlanMove chooses, and may use its reserved-disk. Errors: those of PlanMove and Move.
func (vs *Manager) MoveAway(ctx context.Context, v *types.VM) error {
	to, err := vs.PlanMove(v)
	if err == nil {
		_, err = vs.move(types.InProject(ctx, v.Project), string(v.ID), string(to), false)
	}
	return err
}
