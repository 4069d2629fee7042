package api_test

import (
	"net/http"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/iam/users"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// TestGrants grants one action to a user without a role, tries other actions, and revokes the grant.
func TestGrants(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	handler := c.Handler()
	owner := &caller{handler: handler, key: c.KeyIn(t, "course", types.KeyAdmin)}
	if _, _, err := c.Users.Create(t.Context(), users.Request{Name: "ada"}); err != nil {
		t.Fatal(err)
	}
	ada := &caller{handler: handler, key: keyOf(t, c, "ada", "course", types.KeyAdmin)}
	if w := ada.do("POST", "/v2/sandboxes", `{"templateID":"base"}`); w.Code != http.StatusForbidden || !strings.Contains(w.Body.String(), "`cloister user grant ada create:sandboxes@course`") {
		t.Errorf("before: %d %s", w.Code, w.Body)
	}
	u := decode[client.User](t, owner.do("PUT", "/v1/users/ada/grants/Create:Sandbox", ""))
	if len(u.Grants["course"]) != 1 || u.Grants["course"][0] != "create:sandboxes" || u.Projects["course"] != "guest" {
		t.Errorf("%+v", u)
	}
	box := ada.create(t, `{"templateID":"base"}`)
	for _, step := range []struct {
		method, target string
		want           int
	}{
		{"GET", "/v2/sandboxes", 200},
		{"GET", "/v1/status", 200},
		{"POST", "/v2/sandboxes/" + box + "/connect", 403},
		{"DELETE", "/sandboxes/" + box, 403},
		{"GET", "/v1/templates", 403},
		{"GET", "/v1/keys", 403},
		{"GET", "/v1/nodes", 403},
	} {
		if w := ada.do(step.method, step.target, ""); w.Code != step.want {
			t.Errorf("%s %s: %d %s", step.method, step.target, w.Code, w.Body)
		}
	}
	if got := decode[client.Sandbox](t, ada.do("GET", "/v1/sandboxes/"+box, "")); got.AccessToken != "" {
		t.Error("create:sandboxes alone reveals the access token")
	}
	owner.do("PUT", "/v1/users/ada/grants/use:sandboxes", "")
	if got := decode[client.Sandbox](t, ada.do("GET", "/v1/sandboxes/"+box, "")); got.AccessToken == "" {
		t.Error("use:sandboxes does not reveal the access token")
	}
	owner.do("DELETE", "/v1/users/ada/grants/use:sandboxes", "")
	x := decode[client.Access](t, owner.do("GET", "/v1/users/ada/access?verb=create&resource=sandboxes", ""))
	if !x.Allowed || !x.Granted {
		t.Errorf("access explanation: %+v", x)
	}
	if w := owner.do("PUT", "/v1/users/ada/grants/fly:sandboxes", ""); w.Code != http.StatusBadRequest || !strings.Contains(w.Body.String(), "must be see, create, use, change or remove") {
		t.Errorf("%d %s", w.Code, w.Body)
	}
	for _, want := range []int{http.StatusOK, http.StatusNotFound} {
		if w := owner.do("DELETE", "/v1/users/ada/grants/create:sandboxes", ""); w.Code != want {
			t.Errorf("%d %s; want %d", w.Code, w.Body, want)
		}
	}
	if w := ada.do("GET", "/v2/sandboxes", ""); w.Code != http.StatusForbidden {
		t.Errorf("after: %d %s", w.Code, w.Body)
	}
	if u, _ := c.Records.User("ada"); len(u.Projects)+len(u.Grants) != 0 {
		t.Errorf("user still has a role or grant: %+v", u)
	}
}

// TestAccessQueryForNonMember checks that only cluster administrators can query the access of a user who is not in the project.
func TestAccessQueryForNonMember(t *testing.T) {
	c, root := newCaller(t)
	owner := &caller{handler: root.handler, key: c.KeyIn(t, "course", types.KeyAdmin)}
	if _, _, err := c.Users.Create(t.Context(), users.Request{Name: "ada"}); err != nil {
		t.Fatal(err)
	}
	const ask = "/v1/users/ada/access?verb=create&resource=sandboxes"
	if w := owner.do("GET", ask, ""); w.Code != http.StatusNotFound {
		t.Errorf("%d %s", w.Code, w.Body)
	}
	if x := decode[client.Access](t, root.do("GET", ask, "", client.ProjectHeader, "course")); x.Allowed || x.Grant != "create:sandboxes" {
		t.Errorf("%+v", x)
	}
}

// TestKeysWithGrants checks that a key's grant works with and without a role, and only in its project.
func TestKeysWithGrants(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	handler := c.Handler()
	owner := &caller{handler: handler, key: c.KeyIn(t, "course", types.KeyAdmin)}
	for body, want := range map[string][3]int{
		`{"name":"a","may":["create:sandboxes"]}`:                 {201, 403, 403},
		`{"name":"b","role":"viewer","may":["create:sandboxes"]}`: {201, 403, 200},
		`{"name":"c","may":["remove:sandboxes","see:templates"]}`: {403, 404, 200},
	} {
		made := decode[client.CreatedKey](t, owner.do("POST", "/v1/keys", body))
		key := &caller{handler: handler, key: made.Secret}
		got := [3]int{
			key.do("POST", "/v2/sandboxes", `{"templateID":"base"}`).Code, key.do("DELETE", "/sandboxes/"+missingSandboxID, "").Code, key.do("GET", "/v1/templates", "").Code,
		}
		if got != want || len(made.May) == 0 {
			t.Errorf("%s: %v; want %v (%+v)", body, got, want, made.Key)
		}
	}
	admin := &caller{handler: handler, key: c.Key(t)}
	made := decode[client.CreatedKey](t, admin.do("POST", "/v1/keys", `{"name":"e","may":["see:sandboxes"]}`))
	if st := decode[client.Status](t, (&caller{handler: handler, key: made.Secret}).do("GET", "/v1/status", "")); len(st.Nodes) != 0 {
		t.Errorf("a key with only see:sandboxes sees nodes: %+v", st.Nodes)
	}
	for _, body := range []string{`{"name":"d","may":["create:keys"]}`, `{"name":"d","role":"none"}`, `{"name":"d","may":["x"]}`} {
		if w := owner.do("POST", "/v1/keys", body); w.Code != http.StatusBadRequest {
			t.Errorf("%s: %d %s", body, w.Code, w.Body)
		}
	}
}

func TestGrantShowsOnlyItsOwnTokens(t *testing.T) {
	c := servertest.NewCluster(t, withVM)
	admin := &caller{handler: c.Handler(), key: c.Key(t)}
	admin.ok(t, "POST", "/v1/volumes", `{"name":"data"}`)
	paths := map[string]string{"sandboxes": "/v1/sandboxes/" + admin.create(t, `{"templateID":"base"}`), "volumes": "/v1/volumes/data", "vms": "/v1/vms/web"}
	for granted := range paths {
		_, key := admin.newKey(t, `{"name":"a","role":"viewer","may":["use:`+granted+`"]}`)
		for resource, path := range paths {
			if body := key.ok(t, "GET", path, "").Body.String(); strings.Contains(body, `token":`) != (resource == granted) {
				t.Errorf("GET %s with use:%s: %s", path, granted, body)
			}
		}
	}
}

func TestReachingExistingDataNeedsBothGrants(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	admin := &caller{handler: c.Handler(), key: c.Key(t)}
	const network = `"metadata":{"cloister.dev/network":"net"}`
	for _, tt := range []struct{ path, body, first, second string }{
		{"/v1/sandboxes/" + missingSandboxID + "/fork", `{}`, "create:sandboxes", "use:sandboxes"},
		{"/sandboxes/" + missingSandboxID + "/fork", `{}`, "create:sandboxes", "use:sandboxes"},
		{"/v1/sandboxes/" + missingSandboxID + "/snapshots", `{}`, "create:snapshots", "use:sandboxes"},
		{"/sandboxes/" + missingSandboxID + "/snapshots", `{}`, "create:snapshots", "use:sandboxes"},
		{"/v1/sandboxes", `{"volumes":[{"volume":"data","path":"/data"}]}`, "create:sandboxes", "use:volumes"},
		{"/v2/sandboxes", `{"templateID":"base","volumeMounts":[{"name":"data","path":"/data"}]}`, "create:sandboxes", "use:volumes"},
		{"/sandboxes", `{"templateID":"base",` + network + `}`, "create:sandboxes", "use:networks"},
		{"/v1/sandboxes", `{` + network + `}`, "create:sandboxes", "use:networks"},
		{"/v1/vms", `{"name":"a",` + network + `}`, "create:vms", "use:networks"},
		{"/v2/sandboxes", `{"templateID":"base","metadata":{"cloister.dev/mounts":"data:/data"}}`, "create:sandboxes", "use:volumes"},
		{"/v1/sandboxes/" + missingSandboxID + "/mounts", `{"volume":"data","path":"/data"}`, "use:sandboxes", "use:volumes"},
		{"/v1/volumes", `{"name":"copy","from":"data"}`, "create:volumes", "use:volumes"},
		{"/v1/vms/web/duplicate", `{"name":"copy"}`, "use:vms", "create:vms"},
	} {
		_, one := admin.newKey(t, text(t, client.CreateKeyRequest{Name: "one", May: []string{tt.first}}))
		if w := one.do("POST", tt.path, tt.body); w.Code != http.StatusForbidden || !strings.Contains(w.Body.String(), tt.second) {
			t.Errorf("POST %s with %s alone: %d %s", tt.path, tt.first, w.Code, w.Body)
		}
		_, both := admin.newKey(t, text(t, client.CreateKeyRequest{Name: "both", May: []string{tt.first, tt.second}}))
		if w := both.do("POST", tt.path, tt.body); w.Code == http.StatusForbidden {
			t.Errorf("POST %s with both grants: %d %s", tt.path, w.Code, w.Body)
		}
	}
}
