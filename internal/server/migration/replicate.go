package migration

import (
	"cmp"
	"slices"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
)

// planCopies returns the jobs for the free slots, most urgent first. most is negative while spare slots are in use. It is pure.
func planCopies(v *copyView, most int) []Job {
	p := newCopyPlan(v, most)
	p.recoveries()
	p.pointRecords()
	p.replications()
	p.imageSync()
	p.evictions()
	p.prefetches()
	p.deletions()
	return p.share()
}

type copyPlan struct {
	*copyView
	limit int
	// jobs compete for the slots. queued counts them by lane.
	jobs   []Job
	queued map[lane]int
	// current are the checkpoints that are needed.
	current                map[string]struct{}
	nodeSeeds, bucketSeeds seeds
	// permanent means that a node that is not ephemeral can store copies.
	permanent bool
}

func newCopyPlan(v *copyView, limit int) *copyPlan {
	p := &copyPlan{copyView: v, limit: limit, queued: map[lane]int{}, current: v.needed()}
	p.nodeSeeds, p.bucketSeeds = v.findSeeds(p.current)
	p.permanent = slices.ContainsFunc(v.nodes, func(n nodeView) bool { return n.ready && n.schedulable && !n.ephemeral() })
	return p
}

// add appends a job unless its lane has enough.
func (p *copyPlan) add(j Job) {
	if j.lane = p.laneOf(&j); p.queued[j.lane] < max(1, p.limit) && !p.skip(j.key()) {
		p.jobs = append(p.jobs, j)
		p.queued[j.lane]++
	}
}

func (p *copyPlan) node(id types.NodeID) *nodeView {
	i := slices.IndexFunc(p.nodes, func(n nodeView) bool { return n.id == id })
	if i < 0 {
		return nil
	}
	return &p.nodes[i]
}

// compatOf returns the compatibility properties of a node, or nil if it is unknown.
func (p *copyPlan) compatOf(id types.NodeID) *types.Compatibility {
	if n := p.node(id); n != nil {
		return n.compat
	}
	return nil
}

// constraints returns a sandbox's hard scheduling constraints. Its metadata overrides its template. Parse errors are ignored, because the create
// has already validated both.
func (p *copyPlan) constraints(template types.TemplateID, metadata map[string]string) scheduler.Request {
	var r scheduler.Request
	if i := slices.IndexFunc(p.templates, func(t types.Template) bool { return t.ID == template }); i >= 0 {
		_ = cluster.TemplateConstraints(&r, p.templates[i])
	}
	_ = cluster.ReadConstraints(&r, cluster.HardConstraints(metadata))
	return r
}

// gone reports whether a node is unknown or considered lost.
func (p *copyPlan) gone(id types.NodeID) bool {
	n := p.node(id)
	return n == nil || n.lost
}

// best returns the least loaded ready node for which ok returns true.
func (p *copyPlan) best(ok func(*nodeView) bool) *nodeView {
	var out *nodeView
	for i := range p.nodes {
		n := &p.nodes[i]
		if n.ready && ok(n) && (out == nil || cmp.Or(cmp.Compare(n.load, out.load), cmp.Compare(n.id, out.id)) < 0) {
			out = n
		}
	}
	return out
}
