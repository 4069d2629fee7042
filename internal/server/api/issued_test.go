package api_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// withVM stores the VM "web" in the project "default".
func withVM(cfg *server.Config) {
	if err := cfg.Store.CreateVM(context.Background(), types.VM{ID: types.NewVMID(), Name: "web", Node: "aaaaaa"}); err != nil {
		panic(err)
	}
}

// ok sends a request that must succeed.
func (c *caller) ok(t *testing.T, method, target, body string) *httptest.ResponseRecorder {
	t.Helper()
	w := c.do(method, target, body)
	if w.Code >= http.StatusMultipleChoices {
		t.Fatalf("%s %s: %d %s", method, target, w.Code, w.Body)
	}
	return w
}

// expect checks the status of a request.
func (c *caller) expect(t *testing.T, status int, method, target, body string) {
	t.Helper()
	if w := c.do(method, target, body); w.Code != status {
		t.Errorf("%s %s: %d %s; want %d", method, target, w.Code, w.Body, status)
	}
}

// with returns a caller of the same API with another key.
func (c *caller) with(key string) *caller { return &caller{handler: c.handler, key: key} }

// newKey creates a key and returns its ID and a caller that uses it.
func (c *caller) newKey(t *testing.T, body string) (string, *caller) {
	t.Helper()
	k := decode[client.CreatedKey](t, c.ok(t, "POST", "/v1/keys", body))
	return k.ID, c.with(k.Secret)
}

// login signs in as a user who has the tests' password.
func (c *caller) login(t *testing.T, name string) *caller {
	t.Helper()
	return c.with(decode[client.StartedSession](t, c.ok(t, "POST", "/v1/sessions", text(t, client.SignInRequest{Name: name, Password: password}))).Token)
}

// invitation invites a user and returns the request body that redeems the invitation.
func (c *caller) invitation(t *testing.T, name string) string {
	t.Helper()
	_, secret, _ := strings.Cut(decode[client.InvitedUser](t, c.ok(t, "POST", "/v1/users/"+name+"/invitation", "")).Link, "#"+name+":")
	return text(t, client.SetPasswordRequest{Name: name, Invitation: secret, Password: password})
}

// issueSecrets creates a VM credential, a webhook and a workshop with one participant. The result checks whether all of them work, or none.
func issueSecrets(t *testing.T, as, admin *caller, name string) func(valid bool) {
	t.Helper()
	credential := decode[client.CreatedVMCredential](t, as.ok(t, "POST", "/v1/vms/web/credentials", `{"name":"`+name+`"}`))
	hook := decode[client.CreatedWebhook](t, as.ok(t, "POST", "/v1/webhooks", `{"url":"http://127.0.0.1:1/never-called"}`))
	ask := client.CreateWorkshopRequest{Name: name, Places: 2, Deadline: time.Now().Add(time.Hour)}
	id, link := parseWorkshopLink(decode[client.CreatedWorkshop](t, as.ok(t, "POST", "/v1/workshops", text(t, ask))).Link)
	join := text(t, client.JoinWorkshopRequest{Token: link})
	place := decode[client.WorkshopSeat](t, as.with("").ok(t, "POST", "/v1/workshops/"+id+"/join", join))
	return func(valid bool) {
		t.Helper()
		for what, works := range map[string]bool{
			"VM credential":    as.with(credential.Secret).do("GET", "/v1/vms/web", "").Code == http.StatusOK,
			"webhook":          decode[client.Webhook](t, admin.do("GET", "/v1/webhooks/"+hook.ID, "")).Enabled,
			"workshop link":    as.with("").do("POST", "/v1/workshops/"+id+"/join", join).Code == http.StatusOK,
			"participant link": as.with(place.Token).do("GET", "/v1/workshops/"+id+"/place", "").Code == http.StatusOK,
		} {
			if works != valid {
				t.Errorf("%s of %s works: %v; want %v", what, name, works, valid)
			}
		}
	}
}

func TestDescendantsIncludeAllAccess(t *testing.T) {
	c := servertest.NewCluster(t, withVM)
	admin := &caller{handler: c.Handler(), key: c.Key(t)}
	admin.ok(t, "POST", "/v1/users", `{"name":"invited","role":"admin"}`)
	admin.ok(t, "POST", "/v1/users", `{"name":"reset","role":"admin"}`)
	createUserWithPassword(t, admin, client.CreateUserRequest{Name: "promoted", Role: "viewer"})
	checkKept := issueSecrets(t, admin, admin, "kept")

	id, leaked := admin.newKey(t, `{"name":"leaked","role":"admin"}`)
	createUserWithPassword(t, leaked, client.CreateUserRequest{Name: "created", Role: "admin"})
	open := leaked.invitation(t, "invited")
	leaked.ok(t, "POST", "/v1/password", leaked.invitation(t, "reset"))
	leaked.ok(t, "PUT", "/v1/users/promoted/cluster-role", `{"role":"admin"}`)
	leaked.ok(t, "PUT", "/v1/users/promoted/grants/use:vms", "")
	leaked.ok(t, "PUT", "/v1/users/invited/role", `{"role":"owner"}`)
	var callers []*caller
	for _, name := range []string{"created", "reset", "promoted"} {
		session := admin.login(t, name)
		_, key := session.newKey(t, `{"name":"of a session","role":"admin","of_project":true}`)
		callers = append(callers, session, key)
	}
	checkLeaked := issueSecrets(t, callers[1], admin, "leaked")

	var listed []string
	shown := decode[struct {
		Made struct{ Access []struct{ Kind string } }
	}](t, admin.ok(t, "GET", "/v1/keys/"+id, ""))
	for _, one := range shown.Made.Access {
		listed = append(listed, one.Kind)
	}
	slices.Sort(listed)
	if diff := cmp.Diff([]string{"grant", "invitation", "password", "role", "role", "user", "vm_credential", "webhook", "workshop_links"}, listed); diff != "" {
		t.Errorf("listed access (-want +got):\n%s", diff)
	}
	admin.ok(t, "DELETE", "/v1/keys/"+id+"?descendants=true", "")
	for i, one := range callers {
		if w := one.do("GET", "/v1/tokens", ""); w.Code == http.StatusOK {
			t.Errorf("caller %d is still an administrator", i)
		}
	}
	admin.expect(t, http.StatusForbidden, "POST", "/v1/password", open)
	admin.expect(t, http.StatusUnauthorized, "POST", "/v1/sessions", text(t, client.SignInRequest{Name: "reset", Password: password}))
	admin.expect(t, http.StatusNotFound, "GET", "/v1/users/created", "")
	if u, _ := c.Records.User("promoted"); u.Role != "" || len(u.Grants) != 0 || u.Projects[""] != types.UserViewer {
		t.Errorf("the promoted user should keep only the earlier role: %+v", u)
	}
	checkLeaked(false)
	checkKept(true)
}

func TestRemovedUserLosesIssuedSecrets(t *testing.T) {
	c := servertest.NewCluster(t, withVM)
	admin := &caller{handler: c.Handler(), key: c.Key(t)}
	createUserWithPassword(t, admin, client.CreateUserRequest{Name: "ada", Role: "admin"})
	ada := admin.login(t, "ada")
	_, project := ada.newKey(t, `{"name":"ci","role":"admin","of_project":true}`)
	checkOwn, checkProject := issueSecrets(t, ada, admin, "own"), issueSecrets(t, project, admin, "project")
	ada.ok(t, "POST", "/v1/users", `{"name":"bob","role":"member"}`)
	open := ada.invitation(t, "bob")
	ada.ok(t, "DELETE", "/v1/sessions/this", "") // the issuer is known without the session's record

	admin.ok(t, "DELETE", "/v1/users/ada?last=true", "")
	checkOwn(false)
	checkProject(true)
	admin.expect(t, http.StatusForbidden, "POST", "/v1/password", open)
	admin.expect(t, http.StatusOK, "GET", "/v1/users/bob", "")
}

// TestProjectOwnerRevokesNoUsers checks that the ID of a cluster key gives an owner no power outside the project.
func TestProjectOwnerRevokesNoUsers(t *testing.T) {
	c, admin := newCaller(t)
	owner := admin.with(c.KeyIn(t, "course", types.KeyAdmin))
	id, key := admin.newKey(t, `{"name":"setup","role":"admin"}`)
	key.ok(t, "POST", "/v1/users", `{"name":"ada","role":"member","project":"course"}`)
	key.ok(t, "PUT", "/v1/users/ada/cluster-role", `{"role":"operator"}`)
	owner.expect(t, http.StatusNotFound, "DELETE", "/v1/keys/"+id+"?descendants=true", "")
}
