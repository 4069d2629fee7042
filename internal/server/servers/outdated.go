package servers

import (
	"fmt"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// FenceRoutes returns the routes by which this server may reach nodes. A leader uses only the link of a node that checks no terms: the node
// has one link at a time, but it would accept direct connections from a deposed leader too.
func (m *Manager) FenceRoutes(route func(types.NodeID) (types.NodeRoute, bool)) func(types.NodeID) (types.NodeRoute, bool) {
	if m.cfg.Leader == nil {
		return route
	}
	return func(id types.NodeID) (types.NodeRoute, bool) {
		r, ok := route(id)
		if !m.cfg.Cluster.Nodes.RecordOf(id).Has(types.FeatureTerms) {
			r.Address = ""
		}
		return r, ok
	}
}

// outdatedNodes returns a warning if some nodes may not find the next leader.
func (m *Manager) outdatedNodes() []string {
	const maxNames = 10
	names := m.cfg.Cluster.Nodes.Lacking(types.FeatureTerms)
	if len(names) == 0 {
		return nil
	}
	if len(names) > maxNames {
		names = append(names[:maxNames], fmt.Sprintf("and %d more", len(names)-maxNames))
	}
	return []string{"these nodes run a version before 0.3 and may not find a new leader; upgrade them: " + strings.Join(names, ", ")}
}
