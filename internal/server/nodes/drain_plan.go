package nodes

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/volumes"
)

// DrainStep is what a drain would do with one object.
type DrainStep struct {
	// Kind is sandbox, volume or vm. Action is move, stay or kill.
	Kind, ID, Name, Action string
	// Reason is why the object would not move.
	Reason string
}

const (
	actionMove = "move"
	actionStay = "stay"
	actionKill = "kill"
)

func newStep(kind, id, name string, obstacle error) DrainStep {
	if obstacle != nil {
		return DrainStep{Kind: kind, ID: id, Name: name, Action: actionStay, Reason: obstacle.Error()}
	}
	return DrainStep{Kind: kind, ID: id, Name: name, Action: actionMove}
}

// PlanDrain returns what a drain would do now, and changes nothing. It evaluates each move by itself, against the current capacity.
// Errors: ErrNotFound, ErrUnavailable if the node has not reported its sandboxes yet.
func (ns *Manager) PlanDrain(ctx context.Context, idOrName string, req DrainRequest) ([]DrainStep, error) {
	n, err := ns.GetNode(ctx, idOrName)
	if err != nil {
		return nil, err
	}
	if err := ns.cluster.AwaitNode(ctx, n.ID); err != nil {
		return nil, err
	}
	ctx = types.InCluster(ctx)
	steps, stays := ns.planSandboxes(ctx, n.ID, req)
	for _, v := range ns.volumes.LocalOn(ctx, n.ID) {
		var obstacle error
		if i := slices.IndexFunc(v.Users, func(u volumes.User) bool { return stays[u.Sandbox] }); i >= 0 {
			obstacle = fmt.Errorf("sandbox %s mounts it", v.Users[i].Sandbox)
		} else if !slices.ContainsFunc(ns.cluster.Nodes.Schedulable(), func(other types.NodeID) bool { return other != n.ID }) {
			obstacle = errors.New("no other node is ready and uncordoned")
		}
		steps = append(steps, newStep("volume", string(v.ID), v.Name, obstacle))
	}
	for _, v := range ns.vms.OnNode(n.ID) {
		obstacle := errors.New("only `cloister node drain --all` moves VMs")
		if req.All {
			_, obstacle = ns.vms.PlanMove(&v)
		}
		steps = append(steps, newStep("vm", string(v.ID), v.Name, obstacle))
	}
	return steps, nil
}

// planSandboxes returns the steps for a node's sandboxes, and the sandboxes that would stay.
func (ns *Manager) planSandboxes(ctx context.Context, node types.NodeID, req DrainRequest) (steps []DrainStep, stays map[types.SandboxID]bool) {
	stays = map[types.SandboxID]bool{}
	add := func(id types.SandboxID, obstacle error) {
		step := newStep("sandbox", string(id), "", obstacle)
		if obstacle != nil && req.Force && isPermanent(obstacle) {
			step.Action = actionKill
		}
		steps, stays[id] = append(steps, step), step.Action == actionStay
	}
	groups, alone := ns.migration.Groups(node, ns.cluster.Index.OnNode(node, mustMove))
	for _, id := range alone {
		add(id, ns.migration.CheckMove(ctx, id))
	}
	for i := range groups {
		_, obstacle := ns.migration.PlanGroup(ctx, &groups[i], req.All)
		for _, box := range groups[i].Sandboxes {
			add(box.ID, obstacle)
		}
	}
	return steps, stays
}
