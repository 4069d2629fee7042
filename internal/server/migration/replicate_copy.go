package migration

import (
	"cmp"
	"slices"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/admission"
)

// replications plans the replication of paused sandboxes and of recovery points. The sandboxes of nodes that are leaving come first, the
// smallest first.
func (p *copyPlan) replications() {
	for _, box := range p.pausedOnLeavingNodes() {
		if !box.RecoveryPoint.Exists() {
			p.replicate(box, p.records[box.ID])
		}
	}
	for i := range p.paused {
		box := &p.paused[i]
		if home := p.node(box.NodeID); home != nil && !home.leaving {
			p.replicate(box, p.records[box.ID])
		}
	}
	for i := range p.pointed {
		box := p.pointed[i].AtRecoveryPoint()
		if p.pointed[i].State != types.StateMigrating {
			p.replicate(&box, p.points[box.ID].Replica)
		}
	}
}

// replicate plans the next copies of a paused sandbox's checkpoint, given its record.
func (p *copyPlan) replicate(box *types.Sandbox, r types.Replica) {
	home := p.node(box.NodeID)
	if box.Checkpoint == "" || home == nil || !home.ready || p.isFull(box) || !p.isPortable(box) {
		return
	}
	if p.records[box.ID].Returning {
		return // the index names the old node until the recovery has finished
	}
	if point := box.RecoveryPoint.Exists(); point && r.Checkpoint != box.Checkpoint || !point && r.Generation != box.Generation {
		r = types.Replica{}
	}
	_, writing := p.writing[bucketLock(box.Checkpoint)] // if a deletion is in flight, upload again after it
	if p.limits.Bucket && !r.Bucket && !writing {
		p.add(Job{kind: jobReplicate, box: *box, replica: r})
	}
	if to := p.nextHolder(box, home, r); to != nil {
		p.add(Job{kind: jobReplicate, Node: to.id, box: *box, replica: r})
	}
}

// isPortable reports whether another node could run a sandbox. A replica is useless without the volumes.
func (p *copyPlan) isPortable(box *types.Sandbox) bool {
	return len(box.Volumes) == 0 || p.outliveNode(box)
}

// holdersWanted returns how many nodes should hold a checkpoint, including its home.
func (p *copyPlan) holdersWanted(home *nodeView) int {
	if home.leaving || home.ephemeral() && !p.limits.Bucket {
		return max(p.limits.SnapshotReplicas, 2)
	}
	return p.limits.SnapshotReplicas
}

// nextHolder returns the node for the next replica, or nil if there are enough or one is in flight. It prefers a node with a seed. One
// replica must be on a node that lasts, if there is one.
func (p *copyPlan) nextHolder(box *types.Sandbox, home *nodeView, r types.Replica) *nodeView {
	count, want := 1, p.holdersWanted(home)
	lasting := want == 1 || p.limits.Bucket
	for _, h := range r.Holders {
		if n := p.node(h); n != nil && n != home && !n.lost && !n.leaving && n.holds(box.Checkpoint) {
			count, lasting = count+1, lasting || p.lasts(n)
		}
	}
	if n := p.node(p.copying[box.ID]); count >= want && lasting || n != nil && n.ready {
		return nil
	}
	canHold := p.holderTest(box, home, r)
	suits := func(n *nodeView) bool {
		return canHold(n) && (!slices.Contains(r.Holders, n.id) || !n.holds(box.Checkpoint)) &&
			!p.skip((&Job{kind: jobReplicate, Node: n.id, box: *box, replica: r}).key())
	}
	choose := func(ok func(*nodeView) bool) *nodeView {
		seeded := func(n *nodeView) bool {
			return n.holds(box.Checkpoint) || n.holds(p.nodeSeeds[box.ID]) || n.holds(p.points[box.ID].Checkpoint)
		}
		return cmp.Or(p.best(func(n *nodeView) bool { return seeded(n) && ok(n) }), p.best(ok))
	}
	to := choose(func(n *nodeView) bool { return p.lasts(n) && suits(n) })
	if to == nil && count < want {
		to = choose(suits)
	}
	return to
}

// holderTest returns a function that reports whether a node could recover a paused sandbox.
func (p *copyPlan) holderTest(box *types.Sandbox, home *nodeView, r types.Replica) func(*nodeView) bool {
	made := r.MadeOn // the node may have changed since the pause
	if made == nil {
		made = admission.RestoreNeeds(box, home.compat)
	}
	bounds := p.constraints(box.TemplateID, box.Metadata)
	return func(n *nodeView) bool {
		return n.schedulable && n.id != box.NodeID && n.compat.CanRestore(made) && n.runs(box.Engine) && n.projects.Serves(box.Project) &&
			bounds.Allows(n.labels, n.taints)
	}
}
