package migration

import (
	"slices"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// recoveries plans the recovery of the paused sandboxes of lost nodes.
func (p *copyPlan) recoveries() {
	paused := make(map[types.SandboxID]*types.Sandbox, len(p.paused))
	for i := range p.paused {
		paused[p.paused[i].ID] = &p.paused[i]
	}
	for _, r := range p.records {
		home := p.node(r.Home)
		switch {
		case p.restoring && (p.gone(r.Home) || p.lostAtHome(r.ID)): // the sandbox may have resumed or moved after the backup
		case p.gone(r.Home), p.lostAtHome(r.ID), r.Sandbox != nil && !r.Returning:
			if to := p.newHome(r); to != nil {
				p.add(Job{kind: jobRecover, Node: to.id, replica: r})
			} else if r.Returning {
				p.add(Job{kind: jobRevert, replica: r})
			}
		case r.Returning && home.ready:
			p.add(Job{kind: jobFinish, Node: r.Home, replica: r})
		case !r.Returning && home.ready:
			p.atReadyHome(r, paused[r.ID], home)
		}
	}
}

// atReadyHome plans the step for the record of a sandbox whose node is ready. box is nil unless the sandbox is paused.
func (p *copyPlan) atReadyHome(r types.Replica, box *types.Sandbox, home *nodeView) {
	if box == nil || box.NodeID != r.Home || box.Generation > r.Generation {
		p.add(Job{kind: jobDeleteRecord, replica: r})
	} else if home.leaving && !p.restoring {
		p.handOver(r)
	}
}

// newHome returns the node to recover a sandbox on: one with a replica or, if the bucket has one, any suitable node.
func (p *copyPlan) newHome(r types.Replica) *nodeView {
	made := r.MadeOn
	if made == nil {
		made = p.compatOf(r.Home)
	}
	bounds := p.constraints(r.TemplateID, r.Where)
	suits := func(n *nodeView) bool {
		return !n.leaving && n.compat.CanRestore(made) && n.runs(r.Engine) && n.mayRecover(&r) && bounds.Allows(n.labels, n.taints)
	}
	to := p.best(func(n *nodeView) bool {
		return slices.Contains(r.Holders, n.id) && n.holds(r.Checkpoint) && suits(n) && !p.skip((&Job{kind: jobRecover, Node: n.id, replica: r}).key())
	})
	if to == nil && r.Bucket {
		to = p.best(func(n *nodeView) bool {
			return n.schedulable && (n.id != r.Home || p.lostAtHome(r.ID) || r.Sandbox != nil) && suits(n)
		})
	}
	return to
}
