package cluster

import (
	"sync"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// Ceilings caches the outbound ceilings of projects. Package ceiling fills it. It is safe for concurrent use.
type Ceilings struct{ byProject sync.Map }

// Of returns a project's ceiling, or nil.
func (cs *Ceilings) Of(p types.Project) *types.EgressCeiling {
	found, _ := cs.byProject.Load(p)
	c, _ := found.(*types.EgressCeiling)
	return c
}

// Set replaces a project's ceiling.
func (cs *Ceilings) Set(p types.Project, c *types.EgressCeiling) { cs.byProject.Store(p, c) }

// All returns the ceilings by project name.
func (cs *Ceilings) All() map[string]*types.EgressCeiling {
	all := make(map[string]*types.EgressCeiling)
	for key := range cs.byProject.Range {
		p, _ := key.(types.Project)
		if c := cs.Of(p); c != nil {
			all[p.String()] = c
		}
	}
	return all
}

// Replace replaces all ceilings with a result of All.
func (cs *Ceilings) Replace(all map[string]*types.EgressCeiling) {
	for _, names := range []map[string]*types.EgressCeiling{all, cs.All()} {
		for name := range names {
			cs.Set(types.ParseProject(name), all[name])
		}
	}
}
