package servers

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/mod/semver"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// checksTerms reports whether a node of a version follows the leader, and rejects a deposed one.
func checksTerms(version string) bool { return semver.Compare("v"+version, "v0.3.0") >= 0 }

// FenceRoutes returns the routes by which this server may reach nodes. A leader uses only the link of a node that checks no terms: the node
// has one link at a time, but it would accept direct connections from a deposed leader too.
func (m *Manager) FenceRoutes(route func(types.NodeID) (types.NodeRoute, bool)) func(types.NodeID) (types.NodeRoute, bool) {
	if m.cfg.Leader == nil {
		return route
	}
	return func(id types.NodeID) (types.NodeRoute, bool) {
		r, ok := route(id)
		if !checksTerms(m.cfg.Cluster.Nodes.RecordOf(id).Version) {
			r.Address = ""
		}
		return r, ok
	}
}

// outdatedNodes returns a warning if some nodes may not find the next leader.
func (m *Manager) outdatedNodes(now time.Time) []string {
	const maxNames = 10
	var names []string
	all := m.cfg.Cluster.Nodes.List(now)
	for i := range all {
		if !checksTerms(all[i].Version) {
			names = append(names, all[i].Name)
		}
	}
	if len(names) == 0 {
		return nil
	}
	if slices.Sort(names); len(names) > maxNames {
		names = append(names[:maxNames], fmt.Sprintf("and %d more", len(names)-maxNames))
	}
	return []string{"these nodes run a version before 0.3 and may not find a new leader; upgrade them: " + strings.Join(names, ", ")}
}
