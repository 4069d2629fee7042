package api_test

import (
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/api"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

// projectResources has one resource of each type in a project, by the wildcard or field that names it.
type projectResources struct{ box, template, snapshot, build, hash, key, hook, volume, network string }

// missingResources has well-formed names of resources that do not exist.
var missingResources = projectResources{
	box: missingSandboxID, template: "0000000000templateid", snapshot: "nothing:default", build: "00000000-0000-4000-8000-000000000000", hash: "00ff", key: "key0000000000000000", hook: "hook0000000000000000",
	volume: "nowhere", network: "nonet",
}

// createResources creates one resource of each type with a project's admin key.
func createResources(t *testing.T, c *caller) projectResources {
	t.Helper()
	has := projectResources{hash: "abc", box: c.create(t, `{"templateID":"base","timeout":600,"metadata":{"owner":"them"}}`)}
	must := func(want int, method, target, body string) string {
		t.Helper()
		w := c.do(method, target, body)
		if w.Code != want {
			t.Fatalf("%s %s: %d %s", method, target, w.Code, w.Body)
		}
		return w.Body.String()
	}
	first := func(body, field string) string {
		t.Helper()
		found := regexp.MustCompile(`"` + field + `":"([^"]+)"`).FindStringSubmatch(body)
		if found == nil {
			t.Fatalf("no %s in %s", field, body)
		}
		return found[1]
	}
	has.snapshot = first(must(201, "POST", "/v1/sandboxes/"+has.box+"/snapshots", `{"name":"saved"}`), "id")
	built := must(202, "POST", "/v1/templates", `{"name":"app:v1","sources":["debian:bookworm"]}`)
	has.template, has.build = first(built, "template_id"), first(built, "build_id")
	must(200, "PUT", "/v1/files/"+has.hash+"?complete=true", "archive")
	has.key = first(must(201, "POST", "/v1/keys", `{"name":"theirs","role":"viewer"}`), "id")
	has.hook = first(must(201, "POST", "/v1/webhooks", `{"url":"https://example.org/theirs"}`), "id")
	has.volume = first(must(201, "POST", "/v1/volumes", `{"name":"disk"}`), "name")
	has.network = first(must(201, "POST", "/v1/networks", `{"name":"between"}`), "name")
	return has
}

// bodies are valid enough for each operation to reach its resource lookup.
var bodies = map[string]string{
	"POST /v1/sandboxes":                     `{"template":"TEMPLATE"}`,
	"POST /v2/sandboxes":                     `{"templateID":"TEMPLATE"}`,
	"POST /sandboxes":                        `{"templateID":"SNAPSHOT"}`,
	"POST /sandboxes/{id}/connect":           `{"timeout":60}`,
	"POST /v1/sandboxes/{id}/timeout":        `{"timeout_seconds":60}`,
	"POST /sandboxes/{id}/timeout":           `{"timeout":60}`,
	"PUT /v1/sandboxes/{id}/resources":       `{"milli_cpu":500}`,
	"POST /v1/sandboxes/{id}/rollback":       `{"snapshot":"SNAPSHOT"}`,
	"POST /v1/templates":                     `{"name":"mine","from_template":"TEMPLATE"}`,
	"PATCH /v1/templates/{id}":               `{"public":true}`,
	"PUT /v1/templates/{id}/tags":            `{"tags":["x"]}`,
	"POST /v1/templates/{id}/push":           `{"destination":"registry.test/x"}`,
	"POST /v3/templates":                     `{"name":"app"}`,
	"POST /v2/templates":                     `{"name":"SNAPSHOT"}`,
	"PATCH /templates/{id}":                  `{"public":true}`,
	"PATCH /v2/templates/{id}":               `{"public":true}`,
	"POST /v2/templates/{id}/builds/{build}": `{"fromImage":"debian:bookworm"}`,
	"POST /templates/tags":                   `{"target":"TEMPLATE:v1","tags":["x"]}`,
	"DELETE /templates/tags":                 `{"name":"TEMPLATE","tags":["v1"]}`,
	"POST /v1/volumes":                       `{"name":"VOLUME"}`,
	"PATCH /v1/volumes/{id}":                 `{"size_bytes":99999999}`,
	"POST /volumes":                          `{"name":"theirs"}`,
	"POST /v1/networks":                      `{"name":"NETWORK"}`,
	"POST /v1/keys":                          `{"name":"ours","role":"viewer"}`,
	"POST /v1/webhooks":                      `{"url":"https://example.org/ours"}`,
	"PATCH /v1/webhooks/{id}":                `{"enabled":false}`,
	"POST /api-keys":                         `{"name":"ours"}`,
	"PATCH /api-keys/{id}":                   `{"name":"renamed"}`,
	"PUT /v1/files/{hash}":                   `other`,
	"POST /v1/sandboxes/{id}/fork":           `{"count":1}`,
	"PATCH /sandboxes/{id}":                  `{"metadata":{"a":"b"}}`,
	"PATCH /v1/sandboxes/{id}":               `{"metadata":{"a":"b"}}`,
	"PATCH /v1/sandboxes/{id}/egress":        `{}`,
	"PUT /v1/sandboxes/{id}/egress":          `{}`,
	"PUT /sandboxes/{id}/paused-retention":   `{"pausedRetentionSeconds":3600}`,
	"PUT /sandboxes/{id}/disk":               `{"diskSizeMB":65536,"allowRestart":true}`,
	"PUT /sandboxes/{id}/network":            `{}`,
}

// requestFor builds a request for a route that names the resources wherever it can.
func (h projectResources) requestFor(pattern string) (method, target, body string) {
	method, path, _ := strings.Cut(pattern, " ")
	id, name := h.box, "none"
	switch {
	case strings.Contains(path, "networks/{name}"):
		name = h.network
	case strings.Contains(path, "templates"):
		id = h.template
	case strings.Contains(path, "snapshots/{id}"):
		id = h.snapshot
	case strings.Contains(path, "builds/{id}"):
		id = h.build
	case strings.Contains(path, "volumes/{id}"):
		id = h.volume
	case strings.Contains(path, "keys/{id}"):
		id = h.key
	case strings.Contains(path, "webhooks/{id}"):
		id = h.hook
	}
	target = strings.NewReplacer("{id}", id, "{build}", h.build, "{hash}", h.hash, "{tag}", "v1", "{part}", "tags", "{name}", name, "{grant}", "create:sandboxes").Replace(path)
	if !strings.Contains(path, "{") {
		target += "?sandbox=" + h.box + "&sandbox_ids=" + h.box + "&sandboxID=" + h.box + "&name=" + h.snapshot + "&template=" + h.template
	}
	return method, target, strings.NewReplacer("TEMPLATE", h.template, "SNAPSHOT", h.snapshot, "VOLUME", h.volume, "NETWORK", h.network).Replace(bodies[pattern])
}

// normalize removes resource names and per-request values from a response.
func (h projectResources) normalize(answer string) string {
	answer = strings.NewReplacer(h.box, "BOX", h.template, "TEMPLATE", h.snapshot, "SNAPSHOT", strings.TrimSuffix(h.snapshot, ":default"), "SNAPSHOT", h.build, "BUILD", `"`+h.hash+`"`, "HASH", h.key, "KEY", h.hook, "HOOK", `"`+h.volume+`"`, "VOLUME", `\"`+h.volume+`\"`, "VOLUME", `"`+h.network+`"`, "NETWORK", `\"`+h.network+`\"`, "NETWORK").Replace(answer)
	return regexp.MustCompile(`hook[a-z0-9]{16}|whsec_[^"]+|"maskedValueSuffix":"\w+"|(expires|signature|project|key)=\w+|/uploads/\w+|[0-9a-f]{8}-[0-9a-f-]{27}|vol_[a-z0-9]{20}|[".][0-9a-f]{64}"|i[a-z0-9]{19}|"[a-z0-9]{20}"|key[0-9a-f]{16}|"maskedValuePrefix":"\w+"|e2b_[^"]+|"(one|other)"|\d{4}-\d\d-\d\dT[0-9:.]+Z`).ReplaceAllString(answer, "*")
}

// TestProjectsDoNotSeeEachOther calls every route for another project's resources and for nonexistent ones, and expects the same responses.
// Cluster routes must be denied.
func TestProjectsDoNotSeeEachOther(t *testing.T) {
	for _, theirs := range []types.Project{"theirs", ""} {
		c := servertest.NewCluster(t, nil)
		handler := c.Handler()
		owner := &caller{handler: handler, key: c.KeyIn(t, theirs, types.KeyAdmin)}
		has := createResources(t, owner)
		before := owner.all(t)
		one := &caller{handler: handler, key: c.KeyIn(t, "one", types.KeyAdmin)}
		other := &caller{handler: handler, key: c.KeyIn(t, "other", types.KeyAdmin)} // so that earlier requests leave no state
		for _, r := range api.RoutePermissions() {
			if strings.HasSuffix(r.Pattern, " /metrics") || strings.HasSuffix(r.Pattern, "/openapi.json") || strings.Contains(r.Pattern, " /console") {
				continue // not served here, or the same for every caller
			}
			method, target, body := has.requestFor(r.Pattern)
			got := one.do(method, target, body)
			if r.Cluster {
				if got.Code != http.StatusForbidden || !strings.Contains(got.Body.String(), "applies to the whole cluster") {
					t.Errorf("%s: %d %s; want 403", r.Pattern, got.Code, got.Body)
				}
				continue
			}
			method, target, body = missingResources.requestFor(r.Pattern)
			want := other.do(method, target, body)
			if got.Code != want.Code || has.normalize(got.Body.String()) != missingResources.normalize(want.Body.String()) {
				t.Errorf("%s on another project's resource: %d %s\non a nonexistent resource: %d %s", r.Pattern, got.Code, got.Body, want.Code, want.Body)
			}
		}
		after := owner.all(t)
		if theirs == "" { // keys of "default" see the totals of all projects
			after["/v1/status"] = before["/v1/status"]
		}
		if diff := cmp.Diff(before, after); diff != "" {
			t.Errorf("another project changed the resources of project %s:\n%s", theirs, diff)
		}
	}
}

// all reads every list and count that the caller can see.
func (c *caller) all(t *testing.T) map[string]string {
	t.Helper()
	out := make(map[string]string)
	lastUse := regexp.MustCompile(`"(lastUsed|last_used_at)":"[^"]+"`) // these requests change that of their key
	for _, r := range api.RoutePermissions() {
		method, target, _ := strings.Cut(r.Pattern, " ")
		if method != http.MethodGet || strings.Contains(target, "{") || r.Cluster || r.Needs == rbac.Public || r.Needs == rbac.Self || target == "/v1/watch" { // an endless stream
			continue
		}
		w := c.do("GET", target, "")
		switch w.Code {
		case http.StatusOK, http.StatusBadRequest, http.StatusNotFound, http.StatusNotImplemented: // some need a specific resource, or are not served here
		default:
			t.Fatalf("%s: %d %s", target, w.Code, w.Body)
		}
		out[target] = lastUse.ReplaceAllString(w.Body.String(), "") + w.Header().Get("X-Total-Running") + w.Header().Get("X-Total-Count") + w.Header().Get("X-Next-Token")
	}
	return out
}

// TestListsAreScopedToProject reads every list and count of a project before and after another one fills up.
func TestListsAreScopedToProject(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	handler := c.Handler()
	one := &caller{handler: handler, key: c.KeyIn(t, "one", types.KeyAdmin)}
	cluster := &caller{handler: handler, key: c.Key(t)}
	createResources(t, one)
	before, default1 := one.all(t), cluster.all(t)
	other := &caller{handler: handler, key: c.KeyIn(t, "other", types.KeyAdmin)}
	createResources(t, other)
	if diff := cmp.Diff(before, one.all(t)); diff != "" {
		t.Errorf("another project's resources are visible:\n%s", diff)
	}
	after := cluster.all(t)
	delete(default1, "/v1/status") // keys of "default" see the cluster's totals
	delete(after, "/v1/status")
	if diff := cmp.Diff(default1, after); diff != "" {
		t.Errorf("another project's resources are visible in the default project:\n%s", diff)
	}
	if got := before["/v2/sandboxes"]; !strings.Contains(got, `"state":"running"`) || !strings.HasSuffix(got, "]\n1") {
		t.Errorf("the project's own sandboxes: %s", got)
	}
}

// TestTemplateNamesAreScopedToProject checks that two projects can use the same template name, and that one can share its template.
func TestTemplateNamesAreScopedToProject(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	handler := c.Handler()
	one := &caller{handler: handler, key: c.KeyIn(t, "one", types.KeySandboxes)}
	other := &caller{handler: handler, key: c.KeyIn(t, "other", types.KeySandboxes)}
	third := &caller{handler: handler, key: c.Key(t)}
	from := func(who *caller, template string) (int, string) {
		w := who.do("POST", "/v1/sandboxes", `{"template":"`+template+`"}`)
		return w.Code, decode[struct {
			Project    string
			TemplateID string `json:"template_id"`
		}](t, w).TemplateID
	}
	var boxes []string
	save := func(who *caller) string {
		box := who.create(t, `{"templateID":"base"}`)
		boxes = append(boxes, box)
		if w := who.do("POST", "/v1/sandboxes/"+box+"/snapshots", `{"name":"env"}`); w.Code != 201 {
			t.Fatalf("%d %s", w.Code, w.Body)
		}
		_, id := from(who, "env")
		return id
	}
	ofOne := save(one)
	if code, _ := from(other, "env"); code != 404 {
		t.Errorf("create from another project's snapshot: %d, want 404", code)
	}
	ofOther := save(other)
	if ofOne == "" || ofOne == ofOther {
		t.Fatalf("same-named templates of two projects have IDs %q and %q, want distinct IDs", ofOne, ofOther)
	}
	if w := one.do("PATCH", "/v1/templates/env", `{"public":true}`); w.Code != 200 {
		t.Fatalf("%d %s", w.Code, w.Body)
	}
	for _, tt := range []struct {
		who  *caller
		ref  string
		want string
	}{{one, "env", ofOne}, {other, "env", ofOther}, {other, ofOne, ofOne}, {third, ofOne, ofOne}, {other, "base", string(servertest.BaseID)}} {
		if code, id := from(tt.who, tt.ref); code != 201 || id != tt.want {
			t.Errorf("create from %s: %d, template %s; want %s", tt.ref, code, id, tt.want)
		}
	}
	if w := third.do("GET", "/v1/templates/"+ofOne, ""); w.Code != 200 || strings.Contains(w.Body.String(), boxes[0]) {
		t.Errorf("a shared snapshot must be readable and hide its source sandbox: %d %s", w.Code, w.Body)
	}
	for _, w := range []struct{ method, target, body string }{
		{"PATCH", "/v1/templates/" + ofOne, `{"public":false}`}, {"DELETE", "/v1/templates/" + ofOne, ""}, {"PUT", "/v1/templates/" + ofOne + "/tags", `{"tags":["x"]}`},
	} {
		if got := third.do(w.method, w.target, w.body); got.Code != http.StatusForbidden || !strings.Contains(got.Body.String(), "shared by the project one") {
			t.Errorf("%s %s from another project: %d %s", w.method, w.target, got.Code, got.Body)
		}
	}
	if w := other.do("POST", "/v3/templates", `{"name":"`+templates.DefaultTemplate+`"}`); w.Code != 202 {
		t.Errorf("build the project's own base template: %d %s", w.Code, w.Body)
	}
}

// TestProjectHeader selects projects by header, as root and with keys that may and may not do so.
func TestProjectHeader(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	handler := c.Handler()
	course := &caller{handler: handler, key: c.KeyIn(t, "course", types.KeyAdmin)}
	admin := &caller{handler: handler, key: c.Key(t)}
	plain := &caller{handler: handler, key: c.KeyAs(t, types.KeySandboxes)}
	box := course.create(t, `{"templateID":"base"}`)
	for _, tt := range []struct {
		who     *caller
		method  string
		project string
		want    int
	}{
		{admin, "GET", "", 404},
		{admin, "GET", "default", 404},
		{admin, "GET", "course", 200},
		{admin, "GET", "all", 200},
		{admin, "GET", "nowhere", 404},
		{admin, "GET", "Course", 400},
		{admin, "DELETE", "all", 400},
		{plain, "GET", "", 404},
		{plain, "GET", "course", 403},
		{plain, "GET", "nowhere", 403},
		{plain, "GET", "all", 403},
		{course, "GET", "course", 200},
		{course, "GET", "default", 403},
		{course, "GET", "nowhere", 403},
		{course, "GET", "all", 403},
		{admin, "DELETE", "course", 204},
	} {
		if w := tt.who.do(tt.method, "/v1/sandboxes/"+box, "", "X-Cloister-Project", tt.project); w.Code != tt.want {
			t.Errorf("%s in %q: %d %s; want %d", tt.method, tt.project, w.Code, w.Body, tt.want)
		}
	}
	made := admin.do("POST", "/v1/keys", `{"name":"theirs","role":"admin"}`, "X-Cloister-Project", "course")
	if k := decode[struct{ Project, Role string }](t, made); made.Code != 201 || k.Project != "course" || k.Role != "admin" {
		t.Errorf("%d %s", made.Code, made.Body)
	}
}

// TestUnreadyTemplateFallsBackToShared checks that a project uses a shared template until its own template of that name is ready.
func TestUnreadyTemplateFallsBackToShared(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	one := &caller{handler: c.Handler(), key: c.KeyIn(t, "one", types.KeySandboxes)}
	for i, state := range []string{types.BuildFailed, types.BuildBuilding} {
		own := types.Template{
			ID: types.TemplateID("own" + strconv.Itoa(i)), Project: "one", Names: []string{"base"},
			Builds: []types.Build{{ID: "build", State: state, Tags: []string{"default"}}},
		}
		if err := c.Templates.Records.CreateTemplate(t.Context(), own); err != nil {
			t.Fatal(err)
		}
		w := one.do("POST", "/v1/sandboxes", `{"template":"base"}`)
		if w.Code != http.StatusCreated || !strings.Contains(w.Body.String(), string(servertest.BaseID)) {
			t.Errorf("own template is %s: %d %s; want a sandbox from the shared template", state, w.Code, w.Body)
		}
		if _, err := c.Templates.Records.DeleteTemplate(t.Context(), own.ID); err != nil {
			t.Fatal(err)
		}
	}
}

// TestStatusCountsProjectSandboxes checks the per-project sandbox count for a caller who sees all projects.
func TestStatusCountsProjectSandboxes(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	admin := &caller{handler: c.Handler(), key: c.Key(t)}
	admin.do("POST", "/v1/projects", `{"name":"course"}`)
	for _, project := range []string{"default", "course", "course"} {
		if w := admin.do("POST", "/v1/sandboxes", `{}`, client.ProjectHeader, project); w.Code != http.StatusCreated {
			t.Fatalf("%d %s", w.Code, w.Body)
		}
	}
	for project, want := range map[string][2]int{"": {3, 1}, "default": {3, 1}, "course": {2, 0}, "all": {3, 0}} {
		st := decode[client.Status](t, admin.do("GET", "/v1/status", "", client.ProjectHeader, project))
		if got := [2]int{st.Sandboxes["running"], st.SandboxesHere["running"]}; got != want {
			t.Errorf("project %q: total and per-project counts are %d, want %d", project, got, want)
		}
	}
}
