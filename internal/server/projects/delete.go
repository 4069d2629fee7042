package projects

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// Delete deletes an empty project. Its own keys are gone by then, but a sandbox that a cluster administrator creates concurrently may be
// left without a project.
// Errors: ErrNotFound; ErrConflict for "default" and for a project that is not empty; ErrUnavailable until all nodes have reported their
// sandboxes.
func (ps *Manager) Delete(ctx context.Context, name string) error {
	p := types.ParseProject(name)
	if p == "" {
		return errdefs.Conflictf("project %s cannot be deleted: it is used whenever no project is specified", p)
	}
	if err := ps.requireServer(); err != nil {
		return err
	}
	if err := ps.cluster.AwaitReports(ctx); err != nil {
		return err
	}
	ps.changing.Lock()
	defer ps.changing.Unlock()
	if err := ps.records.DeleteProject(ctx, p, func(ctx context.Context) error { return ps.checkEmpty(ctx, p) }); err != nil {
		return err
	}
	ps.cluster.Quotas.Set(p, types.Quota{})
	ps.cluster.Emit(ctx, cluster.Event{Type: "project_deleted", Message: fmt.Sprintf("project %s deleted", p), Fields: map[string]string{"name": p.String()}})
	ctx = context.WithoutCancel(ctx)
	return errors.Join(ps.storeDefaults(ctx, p, types.SandboxDefaults{}), ps.loadShared(ctx))
}

func (ps *Manager) checkEmpty(ctx context.Context, p types.Project) error {
	held, err := ps.holdings(ctx)
	if err != nil {
		return err
	}
	if h := held[p]; h != (Counts{}) {
		return errdefs.Conflictf("project %s %s", p, h.blockers())
	}
	return nil
}

// blockers describes the resources and roles that prevent deleting a project. The CLI matches the words "still holds".
func (h Counts) blockers() string {
	roles := "1 user has a role in it"
	if h.Users > 1 {
		roles = fmt.Sprintf("%d users have roles in it", h.Users)
	}
	things := h
	things.Users = 0
	switch {
	case things == (Counts{}):
		return "still holds roles: " + roles + "; remove each with `cloister user role NAME none --project`"
	case h.Users == 0:
		return "still holds " + things.String() + ": remove them first"
	}
	return "still holds " + things.String() + ", and " + roles + ": remove them first"
}

// String lists the counts, such as "2 sandboxes and 1 key".
func (h Counts) String() string {
	var parts []string
	for _, part := range []struct {
		n         int
		one, many string
	}{{h.Sandboxes, "sandbox", "sandboxes"}, {h.Templates, "template", "templates"}, {h.Snapshots, "snapshot", "snapshots"}, {h.Volumes, "volume", "volumes"}, {h.Networks, "network", "networks"}, {h.VMs, "virtual machine", "virtual machines"}, {h.Images, "image", "images"}, {h.Workshops, "workshop", "workshops"}, {h.Keys, "key", "keys"}, {h.Users, "user", "users"}} {
		switch {
		case part.n == 1:
			parts = append(parts, "1 "+part.one)
		case part.n > 1:
			parts = append(parts, fmt.Sprintf("%d %s", part.n, part.many))
		}
	}
	switch last := len(parts) - 1; last {
	case -1:
		return "nothing"
	case 0:
		return parts[0]
	default:
		return strings.Join(parts[:last], ", ") + " and " + parts[last]
	}
}
