package sandboxes

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/templates"
	"github.com/cloister-dev/cloister/internal/server/waitqueue"
)

// Status summarizes the cluster or, if Project is set, one project.
type Status struct {
	cluster.About
	StartedAt time.Time
	// Ready means that sandboxes can be created, capacity permitting.
	Ready     bool
	Project   types.Project
	Sandboxes map[types.SandboxState]int
	// Here counts the sandboxes of the requested project if Sandboxes covers all projects. Otherwise it is nil.
	Here      map[types.SandboxState]int
	Frozen    int
	Templates int
	Outdated  Outdated
	Waiting   waitqueue.Summary
	// Room is nil for callers who do not see the nodes.
	Room *Room
	NodeSummary
}

// NodeSummary summarizes the cluster's nodes.
type NodeSummary struct {
	Nodes     map[types.NodeState]int
	Capacity  types.Resources
	Allocated types.Resources
}

// Status returns a summary. For callers with cluster scope, it covers all projects.
func (c *Manager) Status(ctx context.Context) (Status, error) {
	asked := types.ScopeOf(ctx)
	scope := asked
	var here map[types.SandboxState]int
	if scope.Unconfined() {
		if scope.SingleProject() {
			here = c.cluster.Index.States(scope)
		}
		ctx, scope = types.InCluster(ctx), types.Scope{}
	}
	count, countErr := c.templates.Count(ctx, templates.VisibleIn(scope))
	saved, err := c.templates.Select(ctx, templates.With(templates.Checkpointed))
	saved = slices.DeleteFunc(saved, func(t types.Template) bool { return !scope.Sees(t.Project) })
	if err := cmp.Or(countErr, err); err != nil {
		return Status{}, fmt.Errorf("count templates: %w", err)
	}
	s := Status{
		About: c.cluster.About, StartedAt: c.cluster.Started, Project: scope.Project(), Templates: count, Sandboxes: c.cluster.Index.States(scope), Here: here,
		NodeSummary: c.nodeSummary(), Outdated: listOutdated(c.cluster, scope, asked, saved), Waiting: c.cluster.Queue.Summary(scope), Frozen: c.cluster.Index.Frozen(scope),
	}
	s.Ready = s.Nodes[types.NodeReady] > 0 && (c.cluster.About.Ready == nil || c.cluster.About.Ready())
	if scope.SeesHosts() {
		s.Room = c.defaultRoom(ctx)
	} else {
		s.NodeSummary = NodeSummary{}
	}
	return s, nil
}

func (c *Manager) nodeSummary() NodeSummary {
	m := NodeSummary{Nodes: make(map[types.NodeState]int)}
	for _, n := range c.cluster.Nodes.List(time.Now()) {
		m.Nodes[n.State]++
		if n.State != types.NodeDown {
			m.Capacity, m.Allocated = m.Capacity.Add(n.Capacity), m.Allocated.Add(n.Allocated)
		}
	}
	return m
}

// About returns the server's description.
func (c *Manager) About() cluster.About { return c.cluster.About }
