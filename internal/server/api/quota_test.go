package api_test

import (
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// TestProjectQuota reaches a quota through the E2B API, and checks the errors and their retry hints.
func TestProjectQuota(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	handler := c.Handler()
	course := &caller{handler: handler, key: c.KeyIn(t, "course", types.KeyAdmin)}
	admin := &caller{handler: handler, key: c.Key(t)}
	const path = "/v1/projects/course"
	if w := course.do("PATCH", path, `{"quota":{"sandboxes":100}}`); w.Code != http.StatusForbidden {
		t.Errorf("quota change by the project's admin: %d %s; want 403", w.Code, w.Body)
	}
	for body, want := range map[string]int{`{"quota":{"sandboxes":-1}}`: 400, `{"quota":{"creates_per_minute":1000000}}`: 400, `{"quota":{"sandboxes":1,"memory_bytes":17179869184}}`: 200} {
		if w := admin.do("PATCH", path, body); w.Code != want {
			t.Errorf("%s: %d %s; want %d", body, w.Code, w.Body, want)
		}
	}
	if w := admin.do("PATCH", "/v1/projects/nowhere", `{"quota":{"sandboxes":1}}`); w.Code != http.StatusNotFound {
		t.Errorf("nonexistent project: %d %s", w.Code, w.Body)
	}
	box := course.create(t, `{"templateID":"base"}`)
	w := course.do("POST", "/v2/sandboxes", `{"templateID":"base"}`)
	if w.Code != http.StatusTooManyRequests || w.Header().Get("Should-Retry") != "false" || w.Header().Get("Retry-After") == "" ||
		!strings.Contains(w.Body.String(), "cloister project quota course --sandboxes") ||
		!strings.Contains(w.Body.String(), `"error_code":"quota_reached"`) || !strings.Contains(w.Body.String(), "1 of 1 running sandboxes") {
		t.Errorf("create over quota: %d %v %s", w.Code, w.Header(), w.Body)
	}
	if w := course.do("POST", "/sandboxes/"+box+"/fork", `{"count":1}`); w.Code != http.StatusCreated || !strings.Contains(w.Body.String(), `"error_code":"quota_reached"`) {
		t.Errorf("fork over quota: %d %s", w.Code, w.Body)
	}
	p := decode[client.Project](t, course.do("GET", path, ""))
	if p.Quota == nil || p.Use == nil || *p.Quota != (client.Quota{Sandboxes: 1, MemoryBytes: 16 << 30}) || p.Use.Sandboxes != 1 || p.Use.MemoryBytes != 512<<20 {
		t.Errorf("the project's admin sees %+v", p)
	}
	if w := course.do("GET", "/v1/projects/default", ""); w.Code != http.StatusNotFound {
		t.Errorf("get another project: %d %s", w.Code, w.Body)
	}
	if w := admin.do("PATCH", path, `{"quota":{"sandboxes":0,"creates_per_minute":1}}`); w.Code != http.StatusOK {
		t.Fatalf("%d %s", w.Code, w.Body)
	}
	course.create(t, `{"templateID":"base"}`)
	w = course.do("POST", "/v2/sandboxes", `{"templateID":"base"}`)
	if w.Code != http.StatusTooManyRequests || w.Header().Get("Should-Retry") != "true" || w.Header().Get("Retry-After") != "60" || !strings.Contains(w.Body.String(), `"error_code":"rate_limited"`) {
		t.Errorf("create over the rate limit: %d %v %s", w.Code, w.Header(), w.Body)
	}
	admin.create(t, `{"templateID":"base"}`) // in "default", which has no quota
}

// TestProjectUsage checks that each project reads only its own usage, through /v1 and E2B's team metrics.
func TestProjectUsage(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	handler := c.Handler()
	course := &caller{handler: handler, key: c.KeyIn(t, "course", types.KeyViewer)}
	admin := &caller{handler: handler, key: c.Key(t)}
	at := time.Now().UTC().Truncate(types.UsageDay).Add(-2 * types.UsageDay)
	err := c.History.AddUsage(t.Context(), types.UsageBatch{Usage: []types.Usage{
		{Project: "course", Since: at, Sandboxes: 7200, CPU: 3600, Memory: 3600 << 30, Disk: 7200 << 30, Worked: 1800, Made: 3, Most: 2},
		{Since: at, Sandboxes: 3600, Worked: 900},
	}})
	if err != nil {
		t.Fatal(err)
	}
	want := client.Usage{Day: at.Format(time.DateOnly), Project: "course", SandboxHours: 2, CPUHours: 1, UsedCPUHours: 0.5, MemoryGiBHours: 1, DiskGiBHours: 2, Created: 3, MostSandboxes: 2}
	if got := decode[[]client.Usage](t, course.do("GET", "/v1/usage", "")); len(got) != 1 || got[0] != want {
		t.Errorf("%+v; want %+v", got, want)
	}
	if got := decode[[]client.Usage](t, admin.do("GET", "/v1/usage", "", "X-Cloister-Project", "all")); len(got) != 2 {
		t.Errorf("usage of all projects: %+v", got)
	}
	start := strconv.FormatInt(at.Unix(), 10)
	if w := course.do("GET", "/teams/course/metrics?start="+start, ""); w.Code != http.StatusOK || !strings.Contains(w.Body.String(), `"concurrentSandboxes":2,"sandboxStartRate":0.01,`) || !strings.Contains(w.Body.String(), `"timestampUnix":`+start) {
		t.Errorf("team metrics: %d %s", w.Code, w.Body)
	}
	if w := course.do("GET", "/teams/course/metrics/max?metric=sandbox_start_rate&start="+start, ""); w.Code != http.StatusOK || !strings.Contains(w.Body.String(), `"value":0.01`) {
		t.Errorf("max team metric: %d %s", w.Code, w.Body)
	}
	if w := course.do("GET", "/teams/default/metrics", ""); w.Code != http.StatusNotFound {
		t.Errorf("another team: %d %s", w.Code, w.Body)
	}
}
