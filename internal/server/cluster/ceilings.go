package cluster

import (
	"context"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/documents"
)

// Ceilings has the outbound ceilings of projects. Package ceiling changes them. It is safe for concurrent use.
type Ceilings struct {
	byName documents.Collection[string, *types.EgressCeiling]
}

// Of returns a project's ceiling, or nil.
func (cs *Ceilings) Of(p types.Project) *types.EgressCeiling {
	c, _ := cs.byName.Get(p.String())
	return c
}

// Set stores a project's ceiling. nil removes it.
func (cs *Ceilings) Set(ctx context.Context, p types.Project, c *types.EgressCeiling) error {
	if c == nil {
		return cs.byName.DeleteRecord(ctx, p.String())
	}
	return cs.byName.Put(ctx, p.String(), c)
}

// IsPersistent is false on a node.
func (cs *Ceilings) IsPersistent() bool { return cs.byName.IsPersistent() }

// All returns the ceilings by project name.
func (cs *Ceilings) All() map[string]*types.EgressCeiling { return cs.byName.All() }

// Replace replaces the ceilings on a node with a server's result of All.
func (cs *Ceilings) Replace(all map[string]*types.EgressCeiling) { cs.byName.Replace(all) }
