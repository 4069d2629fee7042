package e2b

import (
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
)

// Routes returns the routes of the E2B API. domain is the suffix of sandbox host names. It overrides the clients' own domain, so it must be
// empty if sandboxes are reached through a single URL.
func Routes(s *server.Server, domain string) []httpio.Route {
	var sandboxDomain *string
	if domain != "" {
		sandboxDomain = &domain
	}
	return httpio.Group("E2B-compatible routes", slices.Concat(
		[]httpio.Route{{Method: "GET", Path: "/health", Handle: health, Permission: rbac.Public, Summary: "Check that the server is up."}},
		sandboxRoutes(s, sandboxDomain), snapshotRoutes(s), templateRoutes(s), volumeRoutes(s), secretRoutes(s), teamRoutes(s), nodeRoutes(s), keyRoutes(s),
		eventRoutes(s), webhookRoutes(s),
	))
}

func health(w http.ResponseWriter, _ *http.Request) error {
	return httpio.Bytes(w, http.StatusOK, "text/plain; charset=utf-8", []byte("ok\n"))
}

// sandboxID parses the ID in the path. Older clients append a dash and the deprecated client ID.
func sandboxID(r *http.Request) (types.SandboxID, error) {
	text, _, _ := strings.Cut(r.PathValue("id"), "-")
	id, err := types.ParseSandboxID(text)
	if err != nil {
		// Clients expect the same response for a malformed ID as for an unknown one.
		return "", errdefs.NotFoundf("sandbox %.80q was not found", r.PathValue("id"))
	}
	return id, nil
}

// maximums documents the numeric query parameters of a route.
type maximums map[string]int64

func (m maximums) params() (all []httpio.Param) {
	for _, name := range slices.Sorted(maps.Keys(m)) {
		all = append(all, httpio.QueryParam[int64](name, "").AtMost(m[name]))
	}
	return all
}
