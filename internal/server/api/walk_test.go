package api_test

import (
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/api"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
	"github.com/cloister-dev/cloister/internal/server/iam/users"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// everyGrant returns the grants that these tests try.
func everyGrant() []string {
	var out []string
	for _, resource := range []string{"sandboxes", "templates", "snapshots", "audit", "webhooks"} {
		for _, verb := range []string{"create", "use", "change", "remove"} {
			out = append(out, verb+":"+resource)
		}
	}
	return out
}

// signedIn creates a user with a role in a project, or with every grant there, and returns a session token.
func signedIn(t *testing.T, c *servertest.Cluster, name, role string, p types.Project) string {
	t.Helper()
	c.KeyIn(t, p, types.KeyViewer)
	if role == "guest" {
		role = ""
	}
	u, _, err := c.Users.Create(t.Context(), users.Request{Name: name, Role: role, Project: p})
	if err != nil {
		t.Fatal(err)
	}
	for _, g := range everyGrant() {
		if role != "" {
			break
		}
		if _, err := c.Users.Grant(types.InProject(t.Context(), p), name, g); err != nil {
			t.Fatal(err)
		}
	}
	_, session, err := c.APIKeys.StartSession(t.Context(), u.UserRef, types.LoginInfo{})
	if err != nil {
		t.Fatal(err)
	}
	return session
}

var callerNames = regexp.MustCompile(`\b(one|other|ada|bob)\b`)

// TestUsersDoNotSeeOtherProjects calls every route with each role and with every grant, for another project's resources and for nonexistent
// ones. The responses must be the same, and the other project unchanged.
func TestUsersDoNotSeeOtherProjects(t *testing.T) {
	for _, role := range []string{"guest", "viewer", "member", "owner"} {
		c := servertest.NewCluster(t, nil)
		handler := c.Handler()
		owner := &caller{handler: handler, key: c.KeyIn(t, "theirs", types.KeyAdmin)}
		has := createResources(t, owner)
		before := owner.all(t)
		one := &caller{handler: handler, key: signedIn(t, c, "ada", role, "one")}
		other := &caller{handler: handler, key: signedIn(t, c, "bob", role, "other")}
		for _, r := range api.RoutePermissions() {
			if strings.HasSuffix(r.Pattern, "/metrics") && r.Cluster || strings.HasSuffix(r.Pattern, "/openapi.json") || strings.Contains(r.Pattern, "second-factor") || strings.Contains(r.Pattern, "/own/") || r.Needs == rbac.Public || r.Needs == rbac.Authenticated {
				continue // not served here, the same for every caller, or only about the user
			}
			method, target, body := has.requestFor(r.Pattern)
			got := one.do(method, target, body)
			method, target, body = missingResources.requestFor(r.Pattern)
			want := other.do(method, target, body)
			if got.Code != want.Code || callerNames.ReplaceAllString(has.normalize(got.Body.String()), "*") != callerNames.ReplaceAllString(missingResources.normalize(want.Body.String()), "*") {
				t.Errorf("%s as %s, on another project's resource: %d %s\non a nonexistent resource: %d %s", r.Pattern, role, got.Code, got.Body, want.Code, want.Body)
			}
			if r.Cluster && got.Code != http.StatusForbidden {
				t.Errorf("%s as %s: %d %s; want 403", r.Pattern, role, got.Code, got.Body)
			}
		}
		if w := one.do("GET", "/v2/sandboxes", "", "X-Cloister-Project", "theirs"); w.Code != http.StatusForbidden {
			t.Errorf("%s selects the other project: %d %s", role, w.Code, w.Body)
		}
		if diff := cmp.Diff(before, owner.all(t)); diff != "" {
			t.Errorf("a %s of another project changed the project's resources:\n%s", role, diff)
		}
	}
}

// TestEachGrantAllowsItsRoutes sends every operation of a project as a guest with one grant.
func TestEachGrantAllowsItsRoutes(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	handler := c.Handler()
	c.KeyIn(t, "course", types.KeyViewer)
	if _, _, err := c.Users.Create(t.Context(), users.Request{Name: "ada"}); err != nil {
		t.Fatal(err)
	}
	ada, course := &caller{handler: handler, key: keyOf(t, c, "ada", "course", types.KeyAdmin)}, types.InProject(t.Context(), "course")
	opened := make(map[string]bool)
	for _, grant := range append(everyGrant(), "see:sandboxes") {
		if _, err := c.Users.Grant(course, "ada", grant); err != nil {
			t.Fatal(err)
		}
		for _, r := range api.RoutePermissions() {
			if r.Cluster || r.Needs == rbac.Public || r.Needs == rbac.Self || r.Needs == rbac.Authenticated {
				continue
			}
			method, target, body := missingResources.requestFor(r.Pattern)
			w := ada.do(method, target, body)
			open := w.Code != http.StatusForbidden
			copies := strings.HasSuffix(r.Pattern, "sandboxes/{id}/fork") || strings.HasSuffix(r.Pattern, "sandboxes/{id}/snapshots") // these need two grants
			mounts := strings.HasSuffix(r.Pattern, "/mounts")
			if want := rbac.Allows([]string{grant}, api.ActionOf(r.Pattern, r.Needs)) && !copies && !mounts; open != want {
				t.Errorf("%s with %s: %d %s", r.Pattern, grant, w.Code, w.Body)
			}
			opened[r.Pattern] = opened[r.Pattern] || open
		}
		if _, err := c.Users.Revoke(course, "ada", grant); err != nil {
			t.Fatal(err)
		}
	}
	for _, pattern := range []string{"POST /v2/sandboxes", "GET /v1/audit", "POST /v1/webhooks", "DELETE /templates/{id}"} {
		if !opened[pattern] {
			t.Errorf("no grant allows %s", pattern)
		}
	}
}
