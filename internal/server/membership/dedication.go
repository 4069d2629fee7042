package membership

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// MaxAllowed limits the projects of a dedication.
const MaxAllowed = 1000

// ParseAllowed validates the projects that a node may serve. They need not exist yet. Errors: ErrInvalid.
func ParseAllowed(names []string) (types.Dedication, error) {
	if len(names) > MaxAllowed {
		return nil, errdefs.Invalidf("%d projects: the limit is %d", len(names), MaxAllowed)
	}
	for _, name := range names {
		if _, err := types.NewProject(name); err != nil {
			return nil, err
		}
	}
	return types.ParseDedication(slices.Compact(slices.Sorted(slices.Values(names)))), nil
}

// AllowedAtJoin returns the projects to which a node's join has limited it.
func (ms *Manager) AllowedAtJoin(ctx context.Context, id types.NodeID) (types.Dedication, error) {
	if ms.admission.members == nil {
		return nil, nil
	}
	m, err := ms.admission.members.Member(ctx, types.Member{Role: types.RoleNode, ID: string(id)})
	if errors.Is(err, errdefs.ErrNotFound) {
		return nil, nil
	}
	return m.Projects, err
}

// CallerIsServer reports whether the calling node is a server's own.
func (ms *Manager) CallerIsServer(ctx context.Context) (bool, error) {
	m, remote := memberFrom(ctx)
	if !remote || ms.admission.members == nil {
		return !remote, nil
	}
	servers, err := ms.admission.members.Servers(ctx)
	return slices.ContainsFunc(servers, func(s types.Server) bool { return string(s.Node) == m.ID }), err
}

// inherited returns the limit of the node with a name, which passes to the host that replaces it.
func (ms *Manager) inherited(name string) types.Dedication {
	for _, n := range ms.cluster.Nodes.List(time.Now()) {
		if n.Name == name {
			d, _ := ms.cluster.Nodes.DedicationOf(n.ID)
			return d.Allowed
		}
	}
	return nil
}
