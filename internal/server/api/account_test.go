package api_test

import (
	"encoding/base32"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/iam/apikeys"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// withFactor enables a second factor for a signed-in user, and returns its secret.
func withFactor(t *testing.T, as *caller) []byte {
	t.Helper()
	uri, err := url.Parse(decode[client.SecondFactor](t, as.do("POST", "/v1/second-factor", `{"password":"`+password+`"}`)).URI)
	if err != nil {
		t.Fatal(err)
	}
	secret, err := base32.StdEncoding.WithPadding(base32.NoPadding).DecodeString(uri.Query().Get("secret"))
	if err != nil {
		t.Fatal(err)
	}
	if w := as.do("PUT", "/v1/second-factor", `{"code":"`+totp(secret, time.Now())+`"}`); w.Code != http.StatusOK {
		t.Fatalf("%d %s", w.Code, w.Body)
	}
	return secret
}

// TestCodePromptIsNotAFailedLogin repeatedly sends the right password without a code, as a login does before it prompts for one.
func TestCodePromptIsNotAFailedLogin(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	handler := c.Handler()
	admin, anybody := &caller{handler: handler, key: c.Key(t)}, &caller{handler: handler}
	createUserWithPassword(t, admin, client.CreateUserRequest{Name: "ada", Role: "member"})
	in := func(code string) (int, string) {
		w := anybody.do("POST", "/v1/sessions", text(t, client.SignInRequest{Name: "ada", Password: password, Code: code}))
		return w.Code, w.Body.String()
	}
	_, body := in("")
	_, token, _ := strings.Cut(body, `"token":"`)
	token, _, _ = strings.Cut(token, `"`)
	secret := withFactor(t, &caller{handler: handler, key: token})
	for range 12 {
		if code, body := in(""); code != http.StatusUnauthorized || !strings.Contains(body, client.CodeSecondFactorRequired) {
			t.Fatalf("without a code: %d %s", code, body)
		}
	}
	if code, body := in(totp(secret, time.Now().Add(30*time.Second))); code != http.StatusCreated {
		t.Errorf("with a code: %d %s", code, body)
	}
}

// TestNewRoleKeepsHomeProject checks that a role in another project does not change where a user's next sandbox is created.
func TestNewRoleKeepsHomeProject(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	handler := c.Handler()
	admin := &caller{handler: handler, key: c.Key(t)}
	ada := &caller{handler: handler, key: signedIn(t, c, "ada", "member", "lab")}
	eve := &caller{handler: handler, key: signedIn(t, c, "eve", "owner", "alpha")}
	lands := func(want string) {
		t.Helper()
		box := ada.create(t, `{"templateID":"base"}`)
		who := ada.do("GET", "/v1/whoami", "").Body.String()
		if b := decode[client.Sandbox](t, ada.do("GET", "/v1/sandboxes/"+box, "")); b.Project != want || !strings.Contains(who, `"home_project":"`+want+`"`) {
			t.Errorf("sandbox created in %s, whoami returned %s; want project %s", b.Project, who, want)
		}
	}
	lands("lab")
	if w := eve.do("PUT", "/v1/users/ada/role", `{"role":"member"}`); w.Code != http.StatusOK {
		t.Fatalf("%d %s", w.Code, w.Body)
	}
	lands("lab")
	if w := admin.do("PUT", "/v1/users/ada/role", `{"role":"member"}`); w.Code != http.StatusOK { // in "default", which used to take precedence
		t.Fatalf("%d %s", w.Code, w.Body)
	}
	lands("lab")
	if w := admin.do("PUT", "/v1/users/ada/role", `{"role":""}`, client.ProjectHeader, "lab"); w.Code != http.StatusOK {
		t.Fatalf("%d %s", w.Code, w.Body)
	}
	lands("alpha")
}

// TestNewFactorEndsOtherSessions checks that only the session that enabled the factor stays valid, and that it still reports a
// password-only sign-in.
func TestNewFactorEndsOtherSessions(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	handler := c.Handler()
	admin, anybody := &caller{handler: handler, key: c.Key(t)}, &caller{handler: handler}
	createUserWithPassword(t, admin, client.CreateUserRequest{Name: "ada", Role: "member"})
	in := func(code string) *caller {
		t.Helper()
		return &caller{handler: handler, key: decode[client.StartedSession](t, anybody.do("POST", "/v1/sessions", text(t, client.SignInRequest{Name: "ada", Password: password, Code: code}))).Token}
	}
	here, elsewhere := in(""), in("")
	secret := withFactor(t, here)
	if w := elsewhere.do("GET", "/v1/whoami", ""); w.Code != http.StatusUnauthorized {
		t.Errorf("another password-only session: %d %s", w.Code, w.Body)
	}
	if w := here.do("GET", "/v1/whoami", ""); w.Code != http.StatusOK || strings.Contains(w.Body.String(), `"by_code":true`) {
		t.Errorf("the session that enabled the factor: %d %s", w.Code, w.Body)
	}
	if w := in(totp(secret, time.Now().Add(30*time.Second))).do("GET", "/v1/whoami", ""); !strings.Contains(w.Body.String(), `"by_code":true`) {
		t.Errorf("a session with a code: %d %s", w.Code, w.Body)
	}
}

// TestInvalidKeysReportTheReason checks both the error and the audit log.
func TestInvalidKeysReportTheReason(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	handler := audited(t, c)
	root := &caller{handler: asRoot(handler)}
	c.KeyIn(t, "course", types.KeyViewer)
	_, expired, err := c.Keys().CreateKey(t.Context(), apikeys.KeyRequest{Name: "old", Role: types.KeyViewer, Project: "course", ExpiresAt: time.Date(2026, 3, 2, 9, 0, 0, 0, time.UTC)})
	if err != nil {
		t.Fatal(err)
	}
	revoked := decode[client.CreatedKey](t, root.do("POST", "/v1/keys", `{"name":"leaked","role":"viewer"}`, client.ProjectHeader, "course"))
	if w := root.do("DELETE", "/v1/keys/"+revoked.ID, "", client.ProjectHeader, "course"); w.Code != http.StatusNoContent {
		t.Fatalf("%d %s", w.Code, w.Body)
	}
	for _, tt := range []struct{ key, name, says string }{
		{expired, "old", "expired on 2026-03-02 09:00 UTC"}, {revoked.Secret, "leaked", "was revoked on " + time.Now().UTC().Format(time.DateOnly)}, {"e2b_" + strings.Repeat("0", 40), "", "unknown API key"},
	} {
		w := (&caller{handler: handler, key: tt.key}).do("GET", "/v1/sandboxes", "")
		if w.Code != http.StatusUnauthorized || !strings.Contains(w.Body.String(), tt.says) {
			t.Errorf("%q: %d %s; want %s", tt.name, w.Code, w.Body, tt.says)
		}
		line := decode[[]client.AuditRecord](t, root.do("GET", "/v1/audit?limit=1", ""))[0]
		if line.KeyName != tt.name || (line.Project == "course") != (tt.name != "") {
			t.Errorf("%q is recorded as %+v", tt.name, line)
		}
	}
}

// TestDenialNamesRequestedProject selects a project other than the caller's own.
func TestDenialNamesRequestedProject(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	handler := c.Handler()
	c.KeyIn(t, "alpha", types.KeyViewer)
	nobody, ada := &caller{handler: handler, key: signedIn(t, c, "nobody", "", "")}, &caller{handler: handler, key: signedIn(t, c, "ada", "viewer", "course")}
	for _, as := range []*caller{nobody, ada} {
		for _, what := range []string{"GET /v1/sandboxes", "POST /v1/sandboxes", "GET /v1/keys"} {
			method, path, _ := strings.Cut(what, " ")
			w := as.do(method, path, `{}`, client.ProjectHeader, "alpha")
			if w.Code != http.StatusForbidden || !strings.Contains(w.Body.String(), `no role in the project \"alpha\"`) || strings.Contains(w.Body.String(), "default") || strings.Contains(w.Body.String(), "course") {
				t.Errorf("%s: %d %s", what, w.Code, w.Body)
			}
		}
	}
}

// TestOperatorStatus checks that an operator sees nodes, but nothing in projects.
func TestOperatorStatus(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	handler := c.Handler()
	(&caller{handler: handler, key: c.Key(t)}).create(t, `{"templateID":"base"}`)
	operator := &caller{handler: handler, key: signedIn(t, c, "olga", "operator", "")}
	if st := decode[client.Status](t, operator.do("GET", "/v1/status", "")); !st.Ready || len(st.Nodes) == 0 || len(st.Sandboxes) > 0 || st.Templates > 0 {
		t.Errorf("%+v", st)
	}
}

// TestProjectKeys checks that a project key outlives the owner who created it, and that the audit log names that owner.
func TestProjectKeys(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	handler := audited(t, c)
	root := &caller{handler: asRoot(handler)}
	as := make(map[string]*caller)
	for name, where := range map[string][2]string{"olga": {"owner", "course"}, "ada": {"member", "course"}, "dora": {"owner", ""}, "anna": {"admin", ""}} {
		as[name] = &caller{handler: handler, key: signedIn(t, c, name, where[0], types.Project(where[1]))}
	}
	const ask = `{"name":"ci","role":"sandboxes","of_project":true}`
	w := as["olga"].do("POST", "/v1/keys", ask)
	made := decode[client.CreatedKey](t, w)
	if w.Code != http.StatusCreated || made.User != "" || made.Project != "course" {
		t.Fatalf("%d %s", w.Code, w.Body)
	}
	if line := decode[[]client.AuditRecord](t, root.do("GET", "/v1/audit?limit=1", ""))[0]; line.User != "olga" || line.Made != made.ID {
		t.Errorf("audit record: %+v", line)
	}
	olgas := decode[client.CreatedKey](t, as["olga"].do("POST", "/v1/keys", `{"name":"hers","role":"admin"}`))
	if olgas.User != "olga" {
		t.Errorf("key created without of_project belongs to %q, want olga", olgas.User)
	}
	as["her key"] = &caller{handler: handler, key: olgas.Secret}
	for name, path := range map[string]string{"ada": "/v1/own/keys", "dora": "/v1/keys", "her key": "/v1/keys"} {
		if w := as[name].do("POST", path, ask); w.Code != http.StatusForbidden {
			t.Errorf("%s: %d %s", name, w.Code, w.Body)
		}
	}
	if w := as["anna"].do("POST", "/v1/keys", ask); w.Code != http.StatusCreated {
		t.Errorf("an administrator: %d %s", w.Code, w.Body)
	}
	if w := root.do("DELETE", "/v1/users/olga", ""); w.Code != http.StatusNoContent {
		t.Fatalf("%d %s", w.Code, w.Body)
	}
	(&caller{handler: handler, key: made.Secret}).create(t, `{"templateID":"base"}`)
}

// TestLastAdminAndOwnerAreProtected checks that removing either needs a confirmation or root.
func TestLastAdminAndOwnerAreProtected(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	handler := c.Handler()
	root, admin := &caller{handler: asRoot(handler)}, &caller{handler: handler, key: c.Key(t)}
	olga := &caller{handler: handler, key: signedIn(t, c, "olga", "owner", "course")}
	signedIn(t, c, "otto", "admin", "") // has no password yet
	createUserWithPassword(t, admin, client.CreateUserRequest{Name: "anna", Role: "admin"})
	for _, tt := range []struct {
		as                 *caller
		method, path, body string
		want               int
	}{
		{olga, "PUT", "/v1/users/olga/role", `{"role":"member"}`, http.StatusConflict},
		{olga, "PUT", "/v1/users/olga/role", `{"role":" Owner"}`, http.StatusOK},
		{olga, "PUT", "/v1/users/olga/role", `{"role":"viewer","last":true}`, http.StatusOK},
		{admin, "PUT", "/v1/users/anna/cluster-role", `{"role":""}`, http.StatusConflict},
		{admin, "DELETE", "/v1/users/anna", "", http.StatusConflict},
		{admin, "DELETE", "/v1/users/otto", "", http.StatusNoContent},
		{root, "PUT", "/v1/users/anna/cluster-role", `{"role":"operator"}`, http.StatusOK},
		{admin, "PUT", "/v1/users/anna/cluster-role", `{"role":""}`, http.StatusOK},
	} {
		w := tt.as.do(tt.method, tt.path, tt.body)
		if w.Code != tt.want || w.Code == http.StatusConflict && !strings.Contains(w.Body.String(), client.CodeLastOfRole) {
			t.Errorf("%s %s %s: %d %s; want %d", tt.method, tt.path, tt.body, w.Code, w.Body, tt.want)
		}
	}
}

// TestSetPasswordIsAuditedAsTheUser also checks that an email address can be changed.
func TestSetPasswordIsAuditedAsTheUser(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	root := &caller{handler: asRoot(audited(t, c))}
	createUserWithPassword(t, root, client.CreateUserRequest{Name: "ada", Mail: "ada@example.org"})
	if all := decode[[]client.AuditRecord](t, root.do("GET", "/v1/audit?user=ada", "")); len(all) != 1 || all[0].User != "ada" || all[0].Operation != "POST /v1/password" {
		t.Errorf("audit records of ada: %+v", all)
	}
	for body, want := range map[string]string{`{"mail":"nowhere"}`: "expected an address such as", `{"mail":" lovelace@example.org"}`: `"mail":"lovelace@example.org"`} {
		if w := root.do("PATCH", "/v1/users/ada", body); !strings.Contains(w.Body.String(), want) {
			t.Errorf("%s: %d %s", body, w.Code, w.Body)
		}
	}
}

func TestSecondFactorNeedsThePassword(t *testing.T) {
	c, admin := newCaller(t)
	createUserWithPassword(t, admin, client.CreateUserRequest{Name: "ada", Role: "member"})
	ada := admin.login(t, "ada")
	ada.expect(t, http.StatusBadRequest, "POST", "/v1/second-factor", "")
	ada.expect(t, http.StatusForbidden, "POST", "/v1/second-factor", `{"password":"a wrong guess"}`)
	if u, _ := c.Records.User("ada"); u.SecondFactor != nil {
		t.Error("a session alone started to set up a second factor")
	}
	throttled := false
	for range 10 {
		throttled = throttled || ada.do("POST", "/v1/second-factor", `{"password":"a wrong guess"}`).Code == http.StatusTooManyRequests
	}
	if !throttled {
		t.Error("wrong guesses are not throttled")
	}
	passwordless := admin.with(signedIn(t, c, "bob", "member", ""))
	passwordless.expect(t, http.StatusConflict, "POST", "/v1/second-factor", `{"password":"anything"}`)
}
