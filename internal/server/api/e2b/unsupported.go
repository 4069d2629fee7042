package e2b

import (
	"net/http"

	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
)

const unsupportedSummary = "Not supported; responds with 501."

// unsupportedRoutes returns the E2B routes that this version does not implement. They respond with 501 and name the
// feature, so that users do not suspect a wrong URL.
func unsupportedRoutes() []httpio.Route {
	return []httpio.Route{
		unsupported("POST", "/templates", "building a template from an image that the client pushes"),
		unsupported("GET", "/default-templates", "listing default templates"),
		unsupported("GET", "/templates/{id}/tags/count", "counting a template's tags"),
		unsupported("GET", "/templates/{id}/tags/exists", "checking whether a template tag exists"),
		unsupported("GET", "/templates/{id}/tags/groups", "grouping a template's tags"),
		unsupported("GET", "/templates/{id}/tags/{tag}/assignments", "listing a tag's assignments"),
		unsupported("GET", "/unstable/teams/{id}/limits", "reading a team's limits"),
		unsupported("GET", "/unstable/teams/{id}/status", "reading a team's status"),
	}
}

// unsupported returns a route that responds with 501 to any caller who may read the project.
func unsupported(method, pattern, feature string) httpio.Route {
	return httpio.Route{
		Method: method, Path: pattern, Permission: rbac.ViewProject, Summary: unsupportedSummary,
		Handle: func(http.ResponseWriter, *http.Request) error { return notSupported(feature) },
	}
}

// unsupported returns a handler that responds with 501, or with 404 if the sandbox does not exist.
func (h *sandboxHandler) unsupported(what string) httpio.Handler {
	return func(_ http.ResponseWriter, r *http.Request) error {
		id, err := sandboxID(r)
		if err != nil {
			return err
		}
		if _, err := h.sandboxes.Get(r.Context(), id); err != nil {
			return err
		}
		return notSupported(what)
	}
}
