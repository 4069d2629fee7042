package e2b

import (
	"maps"
	"net/http"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/auth"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
	"github.com/cloister-dev/cloister/internal/server/iam/users"
	"github.com/cloister-dev/cloister/internal/server/projects"
)

// teamHandler serves projects, which E2B calls teams.
type teamHandler struct {
	users    *users.Manager
	projects *projects.Manager
	cluster  *cluster.Cluster
}

func teamRoutes(s *server.Server) []httpio.Route {
	h := &teamHandler{users: s.Users, projects: s.Projects, cluster: s.Cluster}
	return []httpio.Route{
		{Method: "GET", Path: "/teams", Handle: h.list, Permission: rbac.ViewProject, Summary: "List the caller's projects as teams."},
		{Method: "GET", Path: "/teams/{id}/metrics", Handle: h.metrics, Permission: rbac.ViewProject, Summary: "Get a project's sandbox counts and start rates.", Params: maximums{"start": latestUsage, "end": latestUsage}.params()},
		{Method: "GET", Path: "/teams/{id}/metrics/max", Handle: h.maxMetric, Permission: rbac.ViewProject, Summary: "Get the peak of a project metric.", Params: maximums{"start": latestUsage, "end": latestUsage}.params()},
		{Method: "GET", Path: "/unstable/teams/{id}/limits", Handle: h.limits, Permission: rbac.ViewProject, Summary: "Get a project's limits."},
		{Method: "GET", Path: "/unstable/teams/{id}/status", Handle: teamStatus, Permission: rbac.ViewProject, Summary: "Get a project's status."},
	}
}

// team is E2B's representation of a project.
type team struct {
	TeamID    string `json:"teamID"`
	Name      string `json:"name"`
	APIKey    string `json:"apiKey"`
	IsDefault bool   `json:"isDefault"`
}

// list returns a key's project together with the caller's own key; other keys are only stored as hashes. A session gets every project in
// which its user has a role, each with a key that expires with the session.
func (h *teamHandler) list(w http.ResponseWriter, r *http.Request) error {
	key, err := auth.FromRequest(r.Header)
	if err != nil {
		key = "" // requests on the local socket have no key
	}
	now := types.ScopeOf(r.Context()).Project().String()
	caller := httpio.CallerOf(r)
	if !caller.Session {
		return httpio.JSON(w, http.StatusOK, []team{{TeamID: now, Name: now, APIKey: key, IsDefault: true}})
	}
	names, err := h.projectsOf(r, caller)
	if err != nil {
		return err
	}
	secret, _ := auth.SplitTeam(key)
	out := make([]team, 0, len(names))
	for _, name := range names {
		out = append(out, team{TeamID: name, Name: name, APIKey: auth.WithTeam(secret, name), IsDefault: name == now})
	}
	return httpio.JSON(w, http.StatusOK, out)
}

// projectsOf returns the projects that a user can select, sorted by name. Cluster administrators get all of them.
func (h *teamHandler) projectsOf(r *http.Request, caller httpio.Caller) ([]string, error) {
	var names []string
	if caller.Role.Covers(types.KeyAdmin) {
		all, err := h.projects.List(r.Context())
		for _, p := range all {
			names = append(names, p.Name.String())
		}
		return names, err
	}
	u, _ := h.users.Find(caller.User)
	for _, p := range slices.Sorted(maps.Keys(u.Projects)) {
		names = append(names, p.String())
	}
	return names, nil
}

// checkTeam returns ErrNotFound unless the path names the request's project.
func checkTeam(r *http.Request) error {
	if id := r.PathValue("id"); id != types.ScopeOf(r.Context()).Project().String() {
		return errdefs.NotFoundf("team %q does not exist", id)
	}
	return nil
}

// limits reports the project's quota and the cluster's settings. E2B requires a number even if there is no limit.
func (h *teamHandler) limits(w http.ResponseWriter, r *http.Request) error {
	const unlimited = 1<<31 - 1
	if err := checkTeam(r); err != nil {
		return err
	}
	in := func(limit, unit int64) int64 {
		if limit <= 0 {
			return unlimited
		}
		return max(1, limit/unit)
	}
	q, _ := h.cluster.Quotas.Of(types.ScopeOf(r.Context()).Project())
	l := &h.cluster.Limits
	return httpio.JSON(w, http.StatusOK, map[string]map[string]int64{"limits": {
		"concurrentSandboxes": in(q.Sandboxes, 1), "concurrentTemplateBuilds": int64(l.MaxBuilds * max(1, h.cluster.Nodes.SchedulableSize())), "maxVcpu": in(q.MilliCPU, 1000), "maxRamMb": in(q.MemoryBytes, mib),
		"diskMb": l.DefaultResources.DiskBytes / mib, "defaultFreeDiskSizeMb": l.DefaultResources.DiskBytes / mib, "maxFreeDiskSizeMb": in(q.DiskBytes, mib),
		"maxLengthHours": in(int64(l.MaxTimeout), int64(time.Hour)), "eventsTtlDays": in(int64(l.EventRetention), int64(24*time.Hour)),
		"apiTeamRpsList": unlimited, "apiTeamRpsDelete": unlimited,
	}})
}

// teamStatus reports that the project is usable. Cloister neither bans nor blocks projects.
func teamStatus(w http.ResponseWriter, r *http.Request) error {
	if err := checkTeam(r); err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, map[string]any{"isBanned": false, "isBlocked": false, "blockedReason": nil})
}
