package migration

import (
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

// templateKeys selects the templates that can affect a plan.
func (v *copyView) templateKeys() []templates.Key {
	keys := append(templates.UsingAny(v.bucket.Complete), templates.With(templates.Placed))
	keys = append(keys, templates.UsingAny(v.popular)...)
	for i := range v.nodes {
		if n := &v.nodes[i]; v.limits.TemplatePlacement != 0 || n.lowDisk || n.leaving || n.ephemeral() {
			keys = append(keys, templates.UsingAny(n.has)...)
		}
	}
	return keys
}

// prefetches plans the prefetching of templates and snapshots.
func (p *copyPlan) prefetches() {
	for i := range p.templates {
		t := &p.templates[i]
		for _, b := range t.Builds {
			if b.State == types.BuildReady && tagged(t, b.ID) {
				p.prefetch(t, b)
			}
		}
	}
}

func tagged(t *types.Template, build string) bool {
	for _, tag := range t.Tags {
		if tag.BuildID == build {
			return true
		}
	}
	return false
}

// wanted returns how many nodes should have a template. -1 means all.
func (p *copyPlan) wanted(t *types.Template) int {
	n := p.limits.TemplatePlacement
	if t.Placement != nil {
		n = *t.Placement
	}
	if t.Kind == types.TemplateSnapshot && n >= 0 {
		n = max(n, p.limits.SnapshotReplicas)
	}
	return n
}

// sources counts the ready nodes that have a build, and returns the build's requirements.
func (p *copyPlan) sources(b types.Build) (count int, from *types.Compatibility) {
	from = b.MadeOn
	for i := range p.nodes {
		if n := &p.nodes[i]; n.ready && n.hasBuild(b) {
			count++
			if b.MadeOn == nil || b.Checkpoint != types.CheckpointMemory {
				from = n.compat
			}
		}
	}
	return count, from
}

func (p *copyPlan) prefetch(t *types.Template, b types.Build) {
	key := b.ImageDigest
	if b.Checkpoint != "" {
		key = b.ID
	}
	count, from := p.sources(b)
	if count == 0 && !p.bucket.Complete[key] || key == "" {
		return // there is no source to copy from
	}
	want, unsafe := p.wanted(t), !p.isBuildSafe(t, b)
	if p.yields(t, &b) && p.yielded(b.ImageDigest) {
		want = 0
	}
	for i := range p.nodes {
		n := &p.nodes[i]
		if !n.canTake(t, b, from) {
			continue
		}
		warm := n.joined && !n.lowDisk && p.popular[b.ID]
		if !warm && want >= 0 && count >= want && (!unsafe || !p.lasts(n)) {
			continue
		}
		count, unsafe = count+1, unsafe && !p.lasts(n)
		p.add(Job{kind: jobPrefetch, Node: n.id, Template: t.ID, Build: b, warm: warm, project: t.Project.String()})
	}
}

// canTake reports whether the node lacks a build with the requirements from, and could use it.
func (n *nodeView) canTake(t *types.Template, b types.Build, from *types.Compatibility) bool {
	engine := t.Engine
	if b.Checkpoint != "" {
		engine = b.Engine
	}
	return n.ready && n.schedulable && !n.hasBuild(b) && n.suits(b, from) && n.runs(engine) && templates.MayStore(n.projects, t)
}

// suits reports whether the node can start a build with the requirements from.
func (n *nodeView) suits(b types.Build, from *types.Compatibility) bool {
	if b.Checkpoint == types.CheckpointMemory {
		return n.compat.CanRestore(from)
	}
	return n.compat == nil || from == nil || n.compat.Architecture == from.Architecture
}

func (n *nodeView) hasBuild(b types.Build) bool {
	_, image := n.has[b.ImageDigest]
	if b.Checkpoint == "" {
		return image
	}
	_, saved := n.has[b.ID]
	return saved
}
