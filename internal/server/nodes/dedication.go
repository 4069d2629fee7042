package nodes

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/membership"
)

// admit enters a registering node in the table, with the projects that it may serve in place of those that it has declared.
func (ns *Manager) admit(ctx context.Context, n types.Node, has []string, now time.Time) (types.Node, int64, error) {
	release, err := ns.updating.Acquire(ctx, n.ID)
	if err != nil {
		return n, 0, errdefs.Unavailablef("timed out waiting for another change of the node")
	}
	defer release()
	old, known := ns.cluster.Nodes.DedicationOf(n.ID)
	if !known {
		if old.Allowed, err = ns.members.AllowedAtJoin(ctx, n.ID); err != nil {
			return n, 0, err
		}
	}
	var settings types.NodeSettings
	dedicated := len(old.Allowed)+len(old.Declared)+len(n.Projects) > 0 && !ns.cluster.Limits.Standalone
	if n.OnServer = ns.cluster.Limits.Standalone; dedicated {
		if settings, err = ns.storeDeclared(ctx, &n, old); err != nil {
			return n, 0, err
		}
		ns.cluster.Nodes.SetSettings(n.ID, settings)
	}
	n, epoch := ns.cluster.Nodes.Register(n, has, now)
	if dedicated && !known {
		ns.cluster.Nodes.SetSettings(n.ID, settings)
	}
	return n, epoch, nil
}

// storeDeclared applies the projects that a node has declared to its dedication, and replaces them with those that it serves.
func (ns *Manager) storeDeclared(ctx context.Context, n *types.Node, old types.NodeDedication) (settings types.NodeSettings, err error) {
	if len(n.Projects) > membership.MaxAllowed {
		return settings, errdefs.Invalidf("container-projects has %d projects: the limit is %d", len(n.Projects), membership.MaxAllowed)
	}
	if n.OnServer, err = ns.members.CallerIsServer(ctx); err != nil {
		return settings, err
	}
	settings, err = ns.settings.UpdateNodeSettings(ctx, n.ID, func(s *types.NodeSettings) (err error) {
		s.Dedication, err = redeclare(cmp.Or(s.Dedication, &old), n)
		return err
	})
	if err != nil {
		return settings, err
	}
	d := settings.Dedication
	if n.Projects = d.Served(); !slices.Equal(old.Declared, d.Declared) {
		ns.emitDedication(ctx, n, d)
	}
	return settings, nil
}

// redeclare returns a node's dedication after a registration. Only a changed setting narrows it, so a restart undoes no widening.
func redeclare(old *types.NodeDedication, n *types.Node) (*types.NodeDedication, error) {
	both, ok := old.Allowed.Narrow(n.Projects)
	switch {
	case n.OnServer: // its root is an administrator
		return &types.NodeDedication{Declared: n.Projects}, nil
	case !ok:
		return nil, errdefs.Deniedf("node %s may serve only %s, but its container-projects has %.200s: correct the setting, or run `cloister node allow`",
			n.Name, old.Allowed, n.Projects)
	case old.Declared.Covers(n.Projects) && n.Projects.Covers(old.Declared):
		return old, nil
	}
	return &types.NodeDedication{Allowed: both, Declared: n.Projects}, nil
}

// AllowProjects sets the projects that a node may serve; none means all. Only the node can drop a project that it serves, because only it
// can check that it has none of that project's data. Errors: ErrNotFound, ErrInvalid, ErrConflict.
func (ns *Manager) AllowProjects(ctx context.Context, idOrName string, names []string) (cluster.Node, error) {
	allowed, err := membership.ParseAllowed(names)
	if err != nil {
		return cluster.Node{}, err
	}
	n, err := ns.GetNode(ctx, idOrName)
	if err != nil {
		return cluster.Node{}, err
	}
	settings, err := ns.updateSettings(ctx, n.ID, func(s *types.NodeSettings) error {
		old, _ := ns.cluster.Nodes.DedicationOf(n.ID)
		if !allowed.Covers(old.Served()) {
			return errdefs.Conflictf("node %s serves %s: to drop a project, change the node's container-projects", n.Name, old.Served())
		}
		s.Dedication = &types.NodeDedication{Allowed: allowed, Declared: old.Declared}
		return nil
	})
	if err != nil {
		return cluster.Node{}, err
	}
	ns.emitDedication(ctx, &n.Node, settings.Dedication)
	return ns.GetNode(ctx, string(n.ID))
}

func (ns *Manager) emitDedication(ctx context.Context, n *types.Node, d *types.NodeDedication) {
	message := fmt.Sprintf("node %s serves %s, and may serve %s", n.Name, d.Served(), d.Allowed)
	if !d.Allowed.Covers(d.Declared) {
		message += fmt.Sprintf("; it requests %.200s, which needs `cloister node allow`", d.Declared)
	}
	ns.cluster.Log.LogAttrs(ctx, slog.LevelInfo, "node dedication changed", cluster.NodeAttr(n.ID), slog.String("to", message))
	ns.cluster.Emit(ctx, cluster.Event{Type: "node_dedicated", NodeID: n.ID, Message: message})
}
