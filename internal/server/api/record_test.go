package api_test

import (
	"context"
	"log/slog"
	"net/http"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/api"
	"github.com/cloister-dev/cloister/internal/server/audit"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// memoryHeads stores the head of an audit log in memory.
type memoryHeads struct {
	mu   sync.Mutex
	head *types.AuditHead
}

func (h *memoryHeads) AuditHead(context.Context) (types.AuditHead, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.head == nil {
		return types.AuditHead{}, errdefs.NotFoundf("no head")
	}
	return *h.head, nil
}

func (h *memoryHeads) PutAuditHead(_ context.Context, head types.AuditHead) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.head = &head
	return nil
}

// audited returns a cluster's API with an audit log.
func audited(tb testing.TB, c *servertest.Cluster, trusted ...netip.Prefix) http.Handler {
	tb.Helper()
	log := slog.New(slog.DiscardHandler)
	record, err := audit.Open(tb.Context(), audit.Config{Dir: tb.TempDir(), Heads: &memoryHeads{}, Log: log, MaxAge: 1 << 50, MaxBytes: 1 << 30})
	if err != nil {
		tb.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() { defer close(done); _ = record.Run(ctx) }()
	tb.Cleanup(func() { cancel(); <-done })
	return api.New(api.Config{Server: c.Server, Auth: c.Keys(), Log: log, Metrics: prometheus.NewRegistry(), Audit: record, TrustedProxies: trusted})
}

// asRoot sends requests as if over the local socket.
func asRoot(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h.ServeHTTP(w, r.WithContext(api.WithLocalAdmin(r.Context())))
	})
}

// TestEveryWriteIsAudited calls every route with every role of two projects, as root and anonymously. Exactly the writes and the denied
// requests must be audited, with their caller.
func TestEveryWriteIsAudited(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	var current http.Handler // each route gets an empty audit log, so that anonymous requests stay below their limit
	handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { current.ServeHTTP(w, r) })
	root := &caller{handler: asRoot(handler)}
	type who struct {
		*caller
		project types.Project
		role    types.KeyRole
	}
	callers := []who{{caller: root, role: types.KeyRoot}, {caller: &caller{handler: handler}}}
	for _, p := range []types.Project{"", "course"} {
		for _, role := range types.KeyRoles() {
			callers = append(callers, who{&caller{handler: handler, key: c.KeyIn(t, p, role)}, p, role})
		}
	}
	wildcard := regexp.MustCompile(`\{\w+\}`)
	for _, r := range api.RoutePermissions() {
		method, path, _ := strings.Cut(r.Pattern, " ")
		if path == "/metrics" {
			continue // the cluster serves none
		}
		current = audited(t, c)
		last := int64(0)
		for _, one := range callers {
			w := one.do(method, wildcard.ReplaceAllString(path, missingSandboxID)+"?signature=hunter2", `{"secret":"hunter2"}`, "X-Request-Id", "r1")
			got := decode[[]client.AuditRecord](t, root.do("GET", "/v1/audit?after="+strconv.FormatInt(last, 10), ""))
			refused := w.Code == http.StatusUnauthorized || w.Code == http.StatusForbidden
			typesThere := r.Pattern == "GET /v1/vms/{id}/console" || strings.HasSuffix(r.Pattern, "/screen") || strings.HasSuffix(path, "/ports/{port}") || strings.HasSuffix(path, "/ssh") || strings.HasSuffix(r.Pattern, "/terminal")
			exports := strings.HasSuffix(path, "/export") || strings.HasSuffix(path, "/work")
			want := refused || typesThere || exports || method != "GET" && !slices.Contains([]string{
				"/v1/schedule/explain", "/v1/templates/plan", "/slaves/heartbeat",
				"/v1/workshops/roster", "/v1/workshops/roster/report", "/v1/workshops/capacity", "/v1/workshops/{id}/preview",
			}, path)
			if want != (len(got) == 1) || len(got) > 1 {
				t.Fatalf("%s as %s of %s: %d, %+v", r.Pattern, one.role, one.project, w.Code, got)
			}
			if !want {
				continue
			}
			e := got[0]
			last = e.Line
			known := one.role != "" && r.Role != "everybody"
			if e.Operation != r.Pattern || e.Status != w.Code || e.RequestID != "r1" || (e.Outcome == audit.OutcomeRefused) != refused || (e.Reason != "") != refused ||
				known && (e.Role != string(one.role) || e.Key == "" || e.Project != one.project.String() || e.KeyProject != one.project.String()) || !known && e.Key != "" ||
				strings.Contains(path, "{") != (e.On != "") || (e.Client == "") != (known && one.role == types.KeyRoot) {
				t.Errorf("%s as %s of %s: %d, %+v", r.Pattern, one.role, one.project, w.Code, e)
			}
			if text := root.do("GET", "/v1/audit?limit=1", "").Body.String(); strings.Contains(text, "hunter2") {
				t.Errorf("%s: %s", r.Pattern, text)
			}
		}
	}
}

// TestAuditRecordsCreatedIDs creates one resource of each type.
func TestAuditRecordsCreatedIDs(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	handler := audited(t, c)
	root, user := &caller{handler: asRoot(handler)}, &caller{handler: handler, key: c.KeyAs(t, types.KeySandboxes)}
	box := decode[client.Sandbox](t, user.do("POST", "/v1/sandboxes", `{}`))
	for _, tt := range []struct {
		who          *caller
		path, body   string
		on, contains string
	}{
		{user, "/v2/sandboxes", `{"templateID":"base"}`, "", `"sandboxID":"`},
		{user, "/v1/sandboxes/" + box.ID + "/fork", `{"count":2}`, box.ID, `"id":"`},
		{user, "/sandboxes/" + box.ID + "/fork", `{"count":1}`, box.ID, `"sandboxID":"`},
		{user, "/v1/sandboxes/" + box.ID + "/snapshots", `{}`, box.ID, `"id":"`},
		{user, "/sandboxes/" + box.ID + "/snapshots", `{}`, box.ID, `"snapshotID":"`},
		{user, "/v1/templates", `{"name":"tools","from_template":"base"}`, "", `"template_id":"`},
		{user, "/v3/templates", `{"name":"more"}`, "", `"templateID":"`},
		{root, "/templates/tags", `{"target":"base:default","tags":["mine"]}`, "base:default", `"tags":["`},
		{root, "/v1/keys", `{"name":"ann","role":"viewer"}`, "", `"id":"`},
		{root, "/v1/projects", `{"name":"lab"}`, "", `"name":"`},
	} {
		w := tt.who.do("POST", tt.path, tt.body)
		e := decode[[]client.AuditRecord](t, root.do("GET", "/v1/audit?limit=1", ""))[0]
		_, rest, _ := strings.Cut(w.Body.String(), tt.contains)
		id, _, _ := strings.Cut(rest, `"`)
		if w.Code/100 != 2 || e.On != tt.on || id == "" || !slices.Contains(strings.Split(e.Made, ","), id) {
			t.Errorf("%s: %d %s; recorded on %q: %q; want %q and %q", tt.path, w.Code, w.Body, e.On, e.Made, tt.on, id)
		}
	}
}

// TestAuditVisibility reads the audit log as cluster and project administrators, including root's actions.
func TestAuditVisibility(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	handler := audited(t, c)
	root, admin := &caller{handler: asRoot(handler)}, &caller{handler: handler, key: c.Key(t)}
	local := &caller{handler: handler, key: c.KeyIn(t, "course", types.KeyAdmin)}
	local.do("POST", "/v1/sandboxes", `{}`)
	admin.do("POST", "/v1/sandboxes", `{}`)
	admin.do("POST", "/v1/sandboxes", `{}`, "X-Cloister-Project", "course")
	local.do("DELETE", "/v1/nodes/x", "")
	for _, tt := range []struct {
		who     *caller
		project string
		want    int
	}{{root, "", 4}, {admin, "", 4}, {admin, "all", 4}, {admin, "default", 1}, {admin, "course", 3}, {local, "", 3}} {
		var headers []string
		if tt.project != "" {
			headers = []string{"X-Cloister-Project", tt.project}
		}
		got := decode[[]client.AuditRecord](t, tt.who.do("GET", "/v1/audit", "", headers...))
		if len(got) != tt.want {
			t.Errorf("%q: %d records; want %d", tt.project, len(got), tt.want)
		}
		for _, e := range got {
			if foreign := e.KeyProject != e.Project; foreign && (e.Key == "") != (tt.who == local) || foreign && tt.who == local && e.Client+e.KeyName != "" {
				t.Errorf("%q sees %+v", tt.project, e)
			}
		}
	}
	if w := local.do("GET", "/v1/audit/verify", ""); w.Code != http.StatusForbidden {
		t.Errorf("verify for an administrator of a project: %d", w.Code)
	}
	if r := decode[client.AuditReport](t, admin.do("GET", "/v1/audit/verify", "")); r.Found != 0 || r.Last != 5 {
		t.Errorf("%+v", r)
	}
}

func TestProjectOmitsRecordsOfItsNamesake(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	admin := &caller{handler: audited(t, c), key: c.Key(t)}
	admin.do("POST", "/v1/projects", `{"name":"course"}`)
	admin.do("DELETE", "/v1/sandboxes/none", "", client.ProjectHeader, "course")
	yesterday := types.Usage{Project: "course", Since: time.Now().Add(-types.UsageDay), Made: 1}
	if err := c.History.AddUsage(t.Context(), types.UsageBatch{Usage: []types.Usage{yesterday}}); err != nil {
		t.Fatal(err)
	}
	admin.do("DELETE", "/v1/projects/course", "")
	admin.do("POST", "/v1/projects", `{"name":"course"}`)
	for path, old := range map[string]string{"/v1/audit": "DELETE /v1/sandboxes", "/v1/usage": "course"} {
		for project, want := range map[string]bool{"course": false, "all": true} {
			if w := admin.do("GET", path, "", client.ProjectHeader, project); w.Code != http.StatusOK || strings.Contains(w.Body.String(), old) != want {
				t.Errorf("%s in %s: %d %s", path, project, w.Code, w.Body)
			}
		}
	}
}

// TestAuditFilters filters by user, verb and resource, and checks the reason of a quota denial.
func TestAuditFilters(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	handler := audited(t, c)
	root := &caller{handler: asRoot(handler)}
	ada := &caller{handler: handler, key: signedIn(t, c, "ada", "member", "course")}
	bob := &caller{handler: handler, key: signedIn(t, c, "bob", "member", "course")}
	box := ada.create(t, `{"templateID":"base"}`)
	bob.do("POST", "/v1/sandboxes/"+box+"/pause", "")
	bob.do("DELETE", "/sandboxes/"+box, "")
	bob.do("GET", "/v1/keys", "")
	root.do("PATCH", "/v1/projects/course", `{"quota":{"creates_per_minute":1}}`)
	ada.create(t, `{"templateID":"base"}`)
	ada.do("POST", "/v2/sandboxes", `{"templateID":"base"}`)
	for query, want := range map[string]int{
		"user=Ada": 3, "user=bob": 3, "user=nobody": 0, "verb=create&user=ada": 3, "verb=Delete": 1, "resource=sandbox": 5, "resource=keys&outcome=refused": 1, "verb=use&resource=sandboxes": 1,
		"resource=projects": 1,
	} {
		if got := decode[[]client.AuditRecord](t, root.do("GET", "/v1/audit?"+query, "")); len(got) != want {
			t.Errorf("%s: %d records; want %d: %+v", query, len(got), want, got)
		}
	}
	for query, want := range map[string]string{"verb=drop": "must be see, create", "resource=cars": "must be one of"} {
		if w := root.do("GET", "/v1/audit?"+query, ""); w.Code != http.StatusBadRequest || !strings.Contains(w.Body.String(), want) {
			t.Errorf("%s: %d %s", query, w.Code, w.Body)
		}
	}
	last := decode[[]client.AuditRecord](t, root.do("GET", "/v1/audit?user=ada&limit=1", ""))[0]
	if last.Status != http.StatusTooManyRequests || !strings.Contains(last.Reason, "project course") {
		t.Errorf("audit record of the quota denial: %+v", last)
	}
}

// TestAccessCheckIsNotAudited checks permissions in advance, as shell completion does.
func TestAccessCheckIsNotAudited(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	handler := audited(t, c)
	root, ada := &caller{handler: asRoot(handler)}, &caller{handler: handler, key: signedIn(t, c, "ada", "member", "course")}
	c.KeyIn(t, "other", types.KeyViewer)
	for query, want := range map[string]bool{
		"/v1/sandboxes": true, "/v1/sandboxes&project=course": true, "/v1/sandboxes&project=other": false, "/v1/users": false, "/v1/projects": false, "/v1/nodes": false, "/v1/nowhere": false,
	} {
		if got := decode[client.OwnAccess](t, ada.do("GET", "/v1/own/access?path="+query, "")); got.Allowed != want {
			t.Errorf("%s: %v", query, got.Allowed)
		}
	}
	if got := decode[[]client.AuditRecord](t, root.do("GET", "/v1/audit", "")); len(got) != 0 {
		t.Errorf("unexpected audit records: %+v", got)
	}
}

// TestSignInsAreAudited checks that successful and failed sign-ins are audited with the user name and no other input.
func TestSignInsAreAudited(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	handler := audited(t, c)
	root, anybody := &caller{handler: asRoot(handler)}, &caller{handler: handler}
	createUserWithPassword(t, root, client.CreateUserRequest{Name: "ada", Role: "member"})
	anybody.do("POST", "/v1/sessions", `{"name":"ada","password":"a wrong guess"}`)
	anybody.do("POST", "/v1/sessions", `{"name":" =Nobody","password":"a wrong guess"}`)
	anybody.do("POST", "/v1/sessions", `{"name":"a wrong guess","password":"a wrong guess"}`)
	anybody.do("POST", "/v1/sessions", text(t, client.SignInRequest{Name: "ADA", Password: password}))
	for query, want := range map[string][]int{
		"user=ada&operation=post%20/v1/sessions": {http.StatusUnauthorized, http.StatusCreated}, "user=%3Dnobody": {http.StatusUnauthorized}, "user=eva": nil,
	} {
		var got []int
		for _, e := range decode[[]client.AuditRecord](t, root.do("GET", "/v1/audit?"+query, "")) {
			if got = append(got, e.Status); (e.User == "ada") != (e.Status == http.StatusCreated) || e.On == "" {
				t.Errorf("%s: %+v", query, e)
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("%s: %v; want %v", query, got, want)
		}
	}
	if all := root.do("GET", "/v1/audit", "").Body.String(); strings.Contains(all, "guess") || strings.Contains(all, password) {
		t.Errorf("the audit log contains a password:\n%s", all)
	}
}

// TestAuditRecordsRequestedName checks the records of a failed create and of a role change.
func TestAuditRecordsRequestedName(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	root := &caller{handler: asRoot(audited(t, c))}
	root.do("POST", "/v1/users", `{"name":"ada"}`)
	for _, tt := range []struct{ method, path, body, on, made string }{
		{"POST", "/v1/users", `{"name":"ada"}`, "ada", ""},
		{"POST", "/v1/users", `{"name":"no name"}`, "no name", ""},
		{"POST", "/v1/projects", `{"name":"default"}`, "default", ""},
		{"POST", "/v1/projects", `{"name":"No/Name"}`, "No/Name", ""},
		{"POST", "/v1/keys", `{"name":"laptop","role":"king"}`, "laptop", ""},
		{"PUT", "/v1/users/ada/role", `{"role":"Owner"}`, "ada", "owner"},
		{"PUT", "/v1/users/ada/role", `{"role":""}`, "ada", "none"},
		{"PUT", "/v1/users/ada/cluster-role", `{"role":"operator"}`, "ada", "operator"},
	} {
		w := root.do(tt.method, tt.path, tt.body)
		e := decode[[]client.AuditRecord](t, root.do("GET", "/v1/audit?limit=1", ""))[0]
		if e.On != tt.on || e.Made != tt.made || (w.Code < http.StatusBadRequest) != (tt.made != "") {
			t.Errorf("%s %s %s: %d %s, recorded as %+v", tt.method, tt.path, tt.body, w.Code, w.Body, e)
		}
	}
}

// TestAnonymousRequestsDoNotFillAuditLog sends requests without credentials to every route.
func TestAnonymousRequestsDoNotFillAuditLog(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	handler := audited(t, c)
	root, anonymous := &caller{handler: asRoot(handler)}, &caller{handler: handler}
	const perMinute = 60
	for _, r := range api.RoutePermissions() {
		method, path, _ := strings.Cut(r.Pattern, " ")
		for range perMinute + 1 {
			if method != http.MethodGet && r.Needs == rbac.Public {
				anonymous.do(method, strings.NewReplacer("{", "", "}", "").Replace(path), "{}")
			}
		}
	}
	root.create(t, `{"templateID":"base"}`)
	got := decode[[]client.AuditRecord](t, root.do("GET", "/v1/audit?limit=1000", ""))
	if len(got) != perMinute+1 || !slices.ContainsFunc(got, func(r client.AuditRecord) bool { return r.Status == http.StatusCreated }) {
		t.Errorf("%d records, want %d anonymous requests and one create", len(got), perMinute)
	}
}
