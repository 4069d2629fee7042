package migration

import (
	"cmp"
	"slices"

	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	nodev1 "github.com/cloister-dev/cloister/internal/rpc/gen/node/v1"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

// A node that is leaving pauses its sandboxes itself. They are then replicated and recovered like those of a lost node, so that an
// evacuation that the host's end cuts short needs no second protocol.

func (n *nodeView) ephemeral() bool { return n.labels[types.LabelEphemeral] != "" }

// lasts reports whether a copy on a node is safe from a planned removal. An ephemeral node has to do if there is no other.
func (p *copyPlan) lasts(n *nodeView) bool { return !n.leaving && (!n.ephemeral() || !p.permanent) }

// pausedOnLeavingNodes returns the paused sandboxes of the nodes that are leaving, the smallest first. It includes the recoverable ones, as
// if they were paused at their points.
func (p *copyPlan) pausedOnLeavingNodes() (out []*types.Sandbox) {
	leaving := map[types.NodeID]bool{}
	for i := range p.nodes {
		if p.nodes[i].leaving {
			leaving[p.nodes[i].id] = true
		}
	}
	for i := range p.paused {
		if leaving[p.paused[i].NodeID] {
			out = append(out, &p.paused[i])
		}
	}
	for i := range p.pointed {
		if box := &p.pointed[i]; leaving[box.NodeID] && box.AwaitsRecovery() {
			out = append(out, new(box.AtRecoveryPoint()))
		}
	}
	slices.SortFunc(out, func(a, b *types.Sandbox) int { return cmp.Compare(a.PausedBytes, b.PausedBytes) })
	return out
}

// handOver plans the recovery of a replicated sandbox whose node is leaving.
func (p *copyPlan) handOver(r types.Replica) {
	if to := p.newHome(r); to != nil {
		p.add(Job{kind: jobRecover, Node: to.id, replica: r})
	}
}

// isBuildSafe reports whether a build outlasts the nodes that are leaving or ephemeral.
func (p *copyPlan) isBuildSafe(t *types.Template, b types.Build) bool {
	return b.Checkpoint == "" && p.bucket.Complete[b.ImageDigest] || p.bucket.Complete[b.ID] ||
		slices.ContainsFunc(p.nodes, func(n nodeView) bool {
			return n.hasBuild(b) && !n.lost && p.lasts(&n) && n.reach.Covers(templates.Audience(t, &b))
		})
}

// planEvacuations returns the progress of each node that is leaving. It is pure.
func planEvacuations(v *copyView) map[types.NodeID]*nodev1.EvacuationProgress {
	if !slices.ContainsFunc(v.nodes, func(n nodeView) bool { return n.leaving }) {
		return nil
	}
	p, all := newCopyPlan(v, 0), map[types.NodeID]*nodev1.EvacuationProgress{}
	for i := range p.nodes {
		if n := &p.nodes[i]; n.leaving {
			all[n.id] = &nodev1.EvacuationProgress{}
			p.examineBuilds(n, all[n.id])
		}
	}
	for _, box := range p.pausedOnLeavingNodes() {
		progress := all[box.NodeID]
		if p.isStored(box) {
			progress.Stored = append(progress.Stored, string(box.ID))
		} else if why := p.whyStuck(box); why != "" {
			progress.Stuck = append(progress.Stuck, &agentv1.Remaining{Kind: "sandbox", Id: string(box.ID), Reason: why})
		}
	}
	return all
}

// isStored reports whether a paused sandbox would survive the loss of all nodes that are leaving.
func (p *copyPlan) isStored(box *types.Sandbox) bool {
	r := p.records[box.ID]
	if box.RecoveryPoint.Exists() {
		r = p.recordOf(box.ID)
	}
	stays := func(id types.NodeID) bool {
		n := p.node(id)
		return n != nil && n.ready && !n.leaving && n.holds(box.Checkpoint)
	}
	return r.Checkpoint == box.Checkpoint && (r.Bucket || slices.ContainsFunc(r.Holders, stays) || r.Returning && stays(r.Home))
}

// whyStuck explains why a paused sandbox cannot be stored elsewhere, or returns "".
func (p *copyPlan) whyStuck(box *types.Sandbox) string {
	switch {
	case !p.isPortable(box):
		return "it is saved on this host, and mounts a volume that only this node has"
	case !p.limits.Bucket && p.best(p.holderTest(box, p.node(box.NodeID), types.Replica{})) == nil:
		return "it is saved on this host, but no other node can restore it, and there is no bucket"
	}
	return ""
}

// examineBuilds adds the templates and snapshots that only a leaving node has. A template that no node can take is omitted, because it can
// be built again.
func (p *copyPlan) examineBuilds(leaving *nodeView, progress *nodev1.EvacuationProgress) {
	for i := range p.templates {
		t := &p.templates[i]
		for _, b := range t.Builds {
			if b.State != types.BuildReady || !tagged(t, b.ID) || !leaving.hasBuild(b) || p.isBuildSafe(t, b) {
				continue
			}
			_, from := p.sources(b)
			if p.best(func(n *nodeView) bool { return p.lasts(n) && n.canTake(t, b, from) }) != nil {
				progress.Copying = append(progress.Copying, string(t.ID))
			} else if t.Kind == types.TemplateSnapshot {
				progress.Stuck = append(progress.Stuck, &agentv1.Remaining{Kind: "snapshot", Id: string(t.ID), Reason: "no other node can store it"})
			}
		}
	}
}

func (p *Replication) setEvacuations(all map[types.NodeID]*nodev1.EvacuationProgress) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.evacuations = all
}

// Evacuation returns the progress of a node that is leaving, or nil if it is not known yet. The caller must not modify it.
func (p *Replication) Evacuation(node types.NodeID) *nodev1.EvacuationProgress {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.evacuations[node]
}
