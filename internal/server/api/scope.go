package api

import (
	"context"
	"net/http"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
)

// scope returns a context that is limited to the request's project. Services look up resources through that scope, so a handler cannot
// reach another project's. Cluster routes are not limited.
func (e *edge) scope(op *operation) (context.Context, error) {
	ctx := op.request.Context()
	asked := op.request.Header.Get(client.ProjectHeader)
	selects := op.route.Flags&httpio.ForProject != 0 && asked != "" && asked != types.AllProjects && op.permissions.Has(rbac.AdminCluster)
	if op.route.Permission.AboutCluster() && !selects {
		return ctx, nil
	}
	if err := op.checkProject(); err != nil {
		return nil, err
	}
	switch {
	case asked == "", asked == op.key.Project.String():
		return op.scoped(ctx, op.key.Project), nil
	case asked == types.AllProjects && op.request.Method == http.MethodGet:
		return ctx, nil
	case asked == types.AllProjects:
		return nil, errdefs.Invalidf("project %q is only valid for reads: specify a single project", asked)
	}
	p, err := types.NewProject(asked)
	if err != nil {
		return nil, err
	}
	return op.scoped(ctx, p), e.server.Projects.Check(ctx, p)
}

// checkProject denies a caller who selects a project that is not its own. The error does not reveal whether the project exists.
func (op *operation) checkProject() error {
	asked := op.request.Header.Get(client.ProjectHeader)
	switch {
	case asked == "", asked == op.key.Project.String(), op.permissions.Has(rbac.AdminCluster):
		return nil
	case !op.key.Session:
		return errdefs.Deniedf("this API key belongs to project %s: only cluster administrators can select another project", op.key.Project)
	case asked == types.AllProjects:
		return errdefs.Deniedf("user %s is not a cluster administrator and cannot read across all projects: specify a single project", op.key.User.Name)
	}
	return errdefs.Deniedf("user %s has no role in the project %.63q: ask a project owner or a cluster administrator for one", op.key.User.Name, asked)
}

// scoped returns a context for a project. A key without a user that has a role in "default" also sees the cluster through it; a user does
// only as an administrator.
func (op *operation) scoped(ctx context.Context, p types.Project) context.Context {
	if (op.key.User == types.UserRef{}) && op.key.Role != types.KeyNone || op.permissions.Has(rbac.AdminCluster) {
		return types.InProject(ctx, p)
	}
	return types.Confined(ctx, p, op.permissions.Has(rbac.ViewCluster))
}
