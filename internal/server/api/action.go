package api

import (
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
)

// resources maps the first path segment to the resource that grants use, where the two differ. Routes about the project itself have no
// resource.
//
//nolint:gochecknoglobals // a table, never written
var resources = map[string]string{
	"builds": "templates", "files": "templates", "uploads": "templates", "own": "keys", "orphans": "vms", "api-keys": "keys", "access-tokens": "keys",
	"schedule": "scheduler", "members": "nodes", "servers": "nodes", "slaves": "nodes", "host": "nodes", "certificates": "nodes", "status": "", "teams": "", "openapi.json": "", "whoami": "",
	"report": "sandboxes", "utilization": "nodes", "image-catalog": "images", "default-templates": "templates", "builtin-templates": "templates", "unstable": "usage", "watch": "", "backups": "", "restore": "",
}

// actionOf derives a route's action for grants. The resource comes from the start of the path, and the verb from the method and the end of
// the path.
func actionOf(pattern string, need rbac.Permissions) rbac.Action {
	method, path, _ := strings.Cut(pattern, " ")
	names := slices.DeleteFunc(strings.Split(strings.NewReplacer("/events/webhooks", "/webhooks", "/unstable/sandboxes", "/sandboxes").Replace(path), "/"), func(part string) bool {
		return part == "" || part[0] == '{' || len(part) == 2 && part[0] == 'v'
	})
	if len(names) == 0 {
		return rbac.Action{}
	}
	a, last := rbac.Action{Resource: names[0]}, names[len(names)-1]
	if other, known := resources[a.Resource]; known {
		a.Resource = other
	}
	if a.Resource == "users" && need == rbac.AdminProject {
		a.Resource = "roles"
	}
	switch {
	case a.Resource == "sandboxes" && (last == "files" || last == "entries" || last == "terminal"): // access to the guest
		a.Verb = "use"
		return a
	case method == http.MethodGet && need != rbac.UseProject:
		a.Verb = rbac.See
	case last == "tags", pattern == "POST /secrets/{id}", method == http.MethodPut, method == http.MethodPatch:
		a.Verb = "change"
	case last == "builds", last == "plan", pattern == "POST /v1/templates/pull", last == "fork":
		a.Verb = "create"
	case a.Resource == "vms" && last == "snapshots":
		a.Verb = "change" // a disk snapshot is part of the VM
	case method == http.MethodDelete:
		a.Verb = "remove"
	case last == "snapshots":
		a = rbac.Action{Verb: "create", Resource: last}
	case method == http.MethodPost && len(names) == 1, a.Resource == "keys":
		a.Verb = "create"
	default:
		a.Verb = "use"
	}
	if last == "files" {
		a.Verb = "create" // uploads are inputs of builds
	}
	return a
}

// May reports whether the caller may GET a path in a project. An empty project means the caller's default.
func (op *operation) May(path, project string) bool {
	ask := op.request.Clone(op.request.Context())
	ask.Method, ask.URL, ask.RequestURI = http.MethodGet, &url.URL{Path: path}, ""
	ask.Header.Del(client.ProjectHeader)
	if project != "" {
		ask.Header.Set(client.ProjectHeader, project)
	}
	_, pattern := op.edge.mux.Handler(ask)
	other := &operation{edge: op.edge, request: ask, pattern: pattern, route: op.edge.routeOf(pattern)}
	_, err := op.edge.admit(other) // only a check, so it is not audited
	return pattern != "" && err == nil
}

// Require denies a caller who has neither the grant nor a role that includes it.
func (op *operation) Require(verb, resource string) error {
	act := rbac.Action{Verb: verb, Resource: resource}
	if op.edge.allows(op, act.Needs(), act) {
		return nil
	}
	return errdefs.Deniedf("this request also requires the grant %s in project %s, or a role that includes it", act, op.key.Project)
}

// granted reports whether a grant allows an operation that the caller's role does not. If so, it adds the permission to the operation.
func (e *edge) granted(op *operation, n rbac.Permissions) bool {
	if n.AboutCluster() || n == rbac.Self {
		return false
	}
	if n == rbac.ViewStatus {
		n = rbac.ViewProject // grants only apply to projects
	}
	if !e.allows(op, n, op.route.action) {
		return false
	}
	op.permissions |= n
	op.caller.Role = hostRole(op.key.Role, op.permissions)
	return true
}

// allows reports whether both the key and its user have the permission or the grant.
func (e *edge) allows(op *operation, n rbac.Permissions, act rbac.Action) bool {
	p := op.key.Project
	if !op.key.Session && !rbac.OfKey(op.key.Role, p).Has(n) && !rbac.Allows(op.key.Permissions, act) {
		return false
	}
	if (op.key.User == types.UserRef{}) {
		return true
	}
	u, _ := e.server.Users.Find(op.key.User)
	return rbac.OfUser(&u, p).Has(n) || rbac.Allows(u.Grants[p], act)
}
