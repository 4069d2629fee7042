package api_test

import (
	"encoding/json"
	"math/rand/v2"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/api"
	"github.com/cloister-dev/cloister/internal/server/console"
	"github.com/cloister-dev/cloister/internal/server/iam/apikeys"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
	"github.com/cloister-dev/cloister/internal/server/iam/users"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// keyOf creates a key for an existing user.
func keyOf(t *testing.T, c *servertest.Cluster, user string, p types.Project, role types.KeyRole) string {
	t.Helper()
	u, ok := c.Records.User(user)
	if !ok {
		t.Fatalf("no user %s", user)
	}
	_, secret, err := c.Keys().CreateKey(t.Context(), apikeys.KeyRequest{Name: user + "'s", Role: role, Project: p, User: u.UserRef})
	if err != nil {
		t.Fatal(err)
	}
	return secret
}

// TestEachRouteAsEachUser calls every route for nonexistent resources as a user of every role, in the role's project and in another.
func TestEachRouteAsEachUser(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	handler := c.Handler()
	c.KeyIn(t, "course", types.KeyViewer)
	c.KeyIn(t, "other", types.KeyViewer)
	for _, role := range types.UserRoles() {
		if _, _, err := c.Users.Create(t.Context(), users.Request{Name: string(role), Role: string(role), Project: "course"}); err != nil {
			t.Fatal(err)
		}
		for _, p := range []types.Project{"course", "other", ""} {
			as := &caller{handler: handler, key: keyOf(t, c, string(role), p, types.KeyAdmin)}
			for _, r := range api.RoutePermissions() {
				if strings.HasSuffix(r.Pattern, " /metrics") || r.Needs == rbac.Public {
					continue
				}
				may := rbac.OfRole(role)
				if !role.IsClusterRole() && p != "course" {
					may = 0
				}
				may &= rbac.OfKey(types.KeyAdmin, p)
				method, target, body := missingResources.requestFor(r.Pattern)
				w := as.do(method, target, body)
				refused := w.Code == http.StatusForbidden && (strings.Contains(w.Body.String(), "needs the role") || strings.Contains(w.Body.String(), "applies to the whole cluster") || strings.Contains(w.Body.String(), "requires a user session"))
				if refused == may.Has(r.Needs) || w.Code == http.StatusUnauthorized {
					t.Errorf("%s as %s of course, in %s: %d %s", r.Pattern, role, p, w.Code, w.Body)
				}
			}
		}
	}
}

// TestKeyIsLimitedByUserRoles changes a user's roles at random. The user's key must follow immediately and never exceed its own role.
func TestKeyIsLimitedByUserRoles(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	handler := c.Handler()
	c.KeyIn(t, "course", types.KeyViewer)
	if _, _, err := c.Users.Create(t.Context(), users.Request{Name: "ada"}); err != nil {
		t.Fatal(err)
	}
	type key struct {
		project types.Project
		role    types.KeyRole
		as      *caller
	}
	var keys []key
	for _, p := range []types.Project{"", "course"} {
		for _, role := range types.KeyRoles() {
			keys = append(keys, key{p, role, &caller{handler: handler, key: keyOf(t, c, "ada", p, role)}})
		}
	}
	probes := map[rbac.Permissions]string{
		rbac.ViewProject: "GET /v1/sandboxes", rbac.UseProject: "DELETE /v1/sandboxes/" + missingSandboxID, rbac.AdminProject: "GET /v1/keys",
		rbac.ViewCluster: "GET /v1/nodes", rbac.OperateCluster: "DELETE /v1/nodes/none", rbac.AdminCluster: "DELETE /v1/users/nobody",
	}
	random := rand.New(rand.NewPCG(5, 6))
	pick := func(roles ...string) string { return roles[random.IntN(len(roles))] }
	for range 60 {
		p := types.Project(pick("", "course"))
		_, err := c.Users.SetRole(types.InProject(t.Context(), p), "ada", pick("", "viewer", "member", "owner"))
		if err == nil && random.IntN(2) == 0 {
			_, err = c.Users.SetClusterRole(t.Context(), "ada", pick("", "", "operator", "admin"))
		}
		if err != nil {
			t.Fatal(err)
		}
		u, _ := c.Records.User("ada")
		for _, k := range keys {
			may := rbac.OfUser(&u, k.project) & rbac.OfKey(k.role, k.project)
			for need, probe := range probes {
				method, target, _ := strings.Cut(probe, " ")
				if w := k.as.do(method, target, ""); (w.Code != http.StatusForbidden) != may.Has(need) {
					t.Fatalf("%s with the %s key in %s, as %s %v: %d %s", probe, k.role, k.project, u.Role, u.Projects, w.Code, w.Body)
				}
			}
		}
	}
	if err := c.Users.Remove(t.Context(), "ada"); err != nil {
		t.Fatal(err)
	}
	if _, _, err := c.Users.Create(t.Context(), users.Request{Name: "ada", Role: "admin"}); err != nil {
		t.Fatal(err)
	}
	for _, k := range keys {
		if w := k.as.do("GET", "/v1/sandboxes", ""); w.Code != http.StatusUnauthorized {
			t.Errorf("key of a deleted user of the same name: %d %s", w.Code, w.Body)
		}
	}
}

// TestUserKeysDoNotOutliveUser checks that an owner of "default" and an administrator cannot create access that outlives their roles.
func TestUserKeysDoNotOutliveUser(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	handler := c.Handler()
	admin := &caller{handler: handler, key: c.Key(t)}
	for name, role := range map[string]string{"ada": "owner", "grace": "admin"} {
		if w := admin.do("POST", "/v1/users", `{"name":"`+name+`","role":"`+role+`"}`); w.Code != http.StatusCreated {
			t.Fatalf("%d %s", w.Code, w.Body)
		}
	}
	for _, name := range []string{"ada", "grace"} {
		user := &caller{handler: handler, key: keyOf(t, c, name, "", types.KeyAdmin)}
		made := decode[client.CreatedKey](t, user.do("POST", "/v1/keys", `{"name":"spare","role":"admin"}`))
		if made.User != name {
			t.Errorf("key created by %s belongs to %q", name, made.User)
		}
		if w := admin.do("DELETE", "/v1/users/"+name, ""); w.Code != http.StatusNoContent {
			t.Fatalf("%d %s", w.Code, w.Body)
		}
		if w := (&caller{handler: handler, key: made.Secret}).do("GET", "/v1/sandboxes", ""); w.Code != http.StatusUnauthorized {
			t.Errorf("the spare key of %s: %d %s", name, w.Code, w.Body)
		}
	}
	if keys := decode[[]client.Key](t, admin.do("GET", "/v1/keys", "")); len(keys) != 1 {
		t.Errorf("remaining keys: %+v", keys)
	}
}

// TestOwnerOfDefaultIsNotClusterAdmin contrasts the role with that project's admin keys.
func TestOwnerOfDefaultIsNotClusterAdmin(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	handler := c.Handler()
	admin := &caller{handler: handler, key: c.Key(t)}
	for _, name := range []string{"ada", "joan"} {
		if w := admin.do("POST", "/v1/users", `{"name":"`+name+`","role":"owner"}`); w.Code != http.StatusCreated {
			t.Fatalf("%d %s", w.Code, w.Body)
		}
	}
	owner := &caller{handler: handler, key: keyOf(t, c, "ada", "", types.KeyAdmin)}
	keys := decode[[]client.Key](t, admin.do("GET", "/v1/keys", ""))
	for _, k := range keys {
		if w := owner.do("DELETE", "/v1/keys/"+k.ID, ""); k.User == "" && w.Code != http.StatusNotFound {
			t.Errorf("revoke cluster key %s: %d %s", k.Name, w.Code, w.Body)
		}
	}
	if w := admin.do("GET", "/v1/nodes", ""); w.Code != http.StatusOK {
		t.Errorf("the administrator: %d %s", w.Code, w.Body)
	}
	owner.key = keyOf(t, c, "ada", "", types.KeyAdmin)
	for _, body := range []string{`{"name":"x","user":"joan"}`} {
		if w := owner.do("POST", "/v1/keys", body); w.Code != http.StatusForbidden {
			t.Errorf("%s: %d %s", body, w.Code, w.Body)
		}
	}
	if st := decode[client.Status](t, owner.do("GET", "/v1/status", "")); len(st.Nodes) != 0 {
		t.Errorf("the owner sees nodes: %+v", st.Nodes)
	}
}

// TestKeyExpiryIsInherited checks that a key expires no later than the key that created it.
func TestKeyExpiryIsInherited(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	handler := c.Handler()
	admin := &caller{handler: handler, key: c.Key(t)}
	first := decode[client.CreatedKey](t, admin.do("POST", "/v1/keys", `{"name":"short","role":"admin","ttl_seconds":2}`))
	second := decode[client.CreatedKey](t, (&caller{handler: handler, key: first.Secret}).do("POST", "/v1/keys", `{"name":"longer","ttl_seconds":3600}`))
	third := decode[client.CreatedKey](t, (&caller{handler: handler, key: first.Secret}).do("POST", "/v1/keys", `{"name":"for ever"}`))
	if first.ExpiresAt.IsZero() || !second.ExpiresAt.Equal(first.ExpiresAt) || !third.ExpiresAt.Equal(first.ExpiresAt) {
		t.Errorf("key expires at %s, its child keys at %s and %s", first.ExpiresAt, second.ExpiresAt, third.ExpiresAt)
	}
	for _, ttl := range []string{"-1", "99999999999"} {
		if w := admin.do("POST", "/v1/keys", `{"name":"x","ttl_seconds":`+ttl+`}`); w.Code != http.StatusBadRequest {
			t.Errorf("ttl %s: %d %s", ttl, w.Code, w.Body)
		}
	}
	<-time.After(time.Until(first.ExpiresAt) + 10*time.Millisecond)
	if w := (&caller{handler: handler, key: first.Secret}).do("GET", "/v1/sandboxes", ""); w.Code != http.StatusUnauthorized || !strings.Contains(w.Body.String(), "expired on") {
		t.Errorf("expired key: %d %s", w.Code, w.Body)
	}
}

// TestDenialExplainsHowToGetTheRole checks the full messages.
func TestDenialExplainsHowToGetTheRole(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	handler := c.Handler()
	c.KeyIn(t, "course", types.KeyViewer)
	if _, _, err := c.Users.Create(t.Context(), users.Request{Name: "ada", Role: "viewer", Project: "course"}); err != nil {
		t.Fatal(err)
	}
	user := &caller{handler: handler, key: keyOf(t, c, "ada", "course", types.KeyAdmin)}
	for target, want := range map[string]string{
		"/v2/sandboxes": "user ada has the role viewer in the project course, and POST /v2/sandboxes needs the role member or owner or admin, or the grant create:sandboxes: a project owner or a cluster administrator " +
			"can assign it with `cloister user role ada member --project course`, or `cloister user grant ada create:sandboxes@course`",
		"/v1/tokens": "user ada has no role in the cluster, and POST /v1/tokens needs the role admin: a cluster administrator can assign it with `cloister user role ada admin`",
	} {
		if f := decode[failure](t, user.do("POST", target, `{"templateID":"base"}`)); f.Message != want {
			t.Errorf("%s:\n%s\nwant\n%s", target, f.Message, want)
		}
	}
}

// TestWelcomePage checks the protections that keep an invitation from leaking.
func TestWelcomePage(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	handler := c.Handler()
	admin, anybody := &caller{handler: handler, key: c.Key(t)}, &caller{handler: handler}
	w := anybody.do("GET", "/welcome", "")
	if policy := w.Header().Get("Content-Security-Policy"); w.Code != http.StatusOK || strings.Count(policy, "sha256-") != 2 || strings.Contains(policy, "unsafe") {
		t.Errorf("%d, policy %q", w.Code, policy)
	}
	if strings.Contains(w.Body.String(), "://") {
		t.Error("the page references an external URL")
	}
	if font := console.Font(); font != "" && (!strings.Contains(w.Body.String(), `url("console/`+font+`")`) || anybody.do("GET", "/console/"+font, "").Code != http.StatusOK) {
		t.Errorf("the page does not load the console font %s", font)
	}
	made := decode[client.InvitedUser](t, admin.do("POST", "/v1/users", `{"name":"ada"}`))
	at, open, _ := strings.Cut(made.Link, "#ada:")
	if at != "http://api.test/welcome" || open == "" {
		t.Fatalf("link %q", made.Link)
	}
	for _, tt := range []struct {
		password string
		want     int
	}{{"correct horse battery", http.StatusNoContent}, {"correct horse battery", http.StatusNoContent}, {"another horse battery", http.StatusForbidden}} {
		body, err := json.Marshal(client.SetPasswordRequest{Name: "ada", Invitation: open, Password: tt.password})
		if err != nil {
			t.Fatal(err)
		}
		if w := anybody.do("POST", "/v1/password", string(body)); w.Code != tt.want {
			t.Errorf("%s: %d %s; want %d", tt.password, w.Code, w.Body, tt.want)
		}
	}
	if u := decode[client.User](t, admin.do("GET", "/v1/users/ada", "")); !u.Password {
		t.Errorf("%+v", u)
	}
}

// BenchmarkPermission measures authentication and authorization without the handler.
func BenchmarkPermission(b *testing.B) {
	c := servertest.NewCluster(b, nil)
	u := types.User{UserRef: types.UserRef{Name: "ada", ID: "1"}, Projects: map[types.Project]types.UserRole{"": types.UserMember}}
	if err := c.Records.CreateUser(b.Context(), u); err != nil {
		b.Fatal(err)
	}
	_, secret, err := c.Keys().CreateKey(b.Context(), apikeys.KeyRequest{Role: types.KeySandboxes, User: u.UserRef})
	if err != nil {
		b.Fatal(err)
	}
	check := api.Check(c.Server, c.Keys(), secret, "POST /v2/sandboxes")
	for b.Loop() {
		if err := check(); err != nil {
			b.Fatal(err)
		}
	}
}

// TestRoleChangesNameTheProject checks that role changes are reported with their project, and that an administrator sees all of the user's
// roles.
func TestRoleChangesNameTheProject(t *testing.T) {
	c, admin := newCaller(t)
	for _, p := range []types.Project{"course", "lab"} {
		c.KeyIn(t, p, types.KeyViewer)
	}
	admin.do("POST", "/v1/users", `{"name":"ada","role":"member","project":"course"}`)
	for _, tt := range []struct {
		method, path, body, project, says string
		projects                          int
	}{
		{"PUT", "role", `{"role":"owner"}`, "lab", "user ada has the role owner in the project lab", 2},
		{"PUT", "grants/see:audit", "", "course", "user ada was granted see:audit", 2},
		{"DELETE", "grants/see:audit", "", "course", "user ada no longer has the grant see:audit", 2},
		{"PUT", "role", `{"role":""}`, "lab", "user ada no longer has the role owner in the project lab", 1},
		{"PUT", "cluster-role", `{"role":"operator"}`, "default", "user ada has the role operator in the cluster", 1},
		{"PUT", "cluster-role", `{"role":""}`, "default", "user ada no longer has the role operator in the cluster", 1},
	} {
		w := admin.do(tt.method, "/v1/users/ada/"+tt.path, tt.body, client.ProjectHeader, tt.project)
		if u := decode[client.User](t, w); w.Code != http.StatusOK || len(u.Projects) != tt.projects {
			t.Errorf("%s %s: %d %s; want %d projects", tt.method, tt.path, w.Code, w.Body, tt.projects)
		}
		if events := admin.do("GET", "/v1/events", "", client.ProjectHeader, "all").Body.String(); !strings.Contains(events, tt.says+`"`) && !strings.Contains(events, tt.says+",") {
			t.Errorf("no event contains %q:\n%s", tt.says, events)
		}
	}
}
