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
