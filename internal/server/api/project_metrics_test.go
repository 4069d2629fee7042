package api_test

import (
	"log/slog"
	"net/http"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/lib/telemetry"
	"github.com/cloister-dev/cloister/internal/server/api"
	"github.com/cloister-dev/cloister/internal/server/projects"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// TestProjectMetrics follows the series of a project from its creation to its deletion.
func TestProjectMetrics(t *testing.T) {
	c, reg := servertest.NewCluster(t, nil), prometheus.NewPedanticRegistry()
	handler := api.New(api.Config{Server: c.Server, Auth: c.Keys(), Log: slog.New(slog.DiscardHandler), Metrics: reg, MetricsPage: telemetry.MetricsHandler(reg)})
	admin := &caller{handler: handler, key: c.Key(t)}
	check := func(series map[string]bool) {
		t.Helper()
		page := admin.ok(t, "GET", "/metrics", "").Body.String()
		for text, want := range series {
			if strings.Contains(page, text) != want {
				t.Errorf("%q: want present %v", text, want)
			}
		}
	}
	admin.ok(t, "POST", "/v1/projects", `{"name":"course"}`)
	if _, err := c.Projects.SetQuota(t.Context(), "course", projects.QuotaChange{Sandboxes: new(int64(5)), MilliCPU: new(int64(2500))}); err != nil {
		t.Fatal(err)
	}
	box := decode[struct{ ID string }](t, admin.do("POST", "/v1/sandboxes", `{}`, client.ProjectHeader, "course"))
	check(map[string]bool{
		`cloister_project_usage{project="course",resource="sandboxes"} 1`:                 true,
		`cloister_project_usage{project="course",resource="cpu_cores"} 2`:                 true,
		`cloister_project_usage{project="course",resource="memory_bytes"} 5.36870912e+08`: true,
		`cloister_project_usage{project="default",resource="sandboxes"} 0`:                true,
		`cloister_project_quota{project="course",resource="sandboxes"} 5`:                 true,
		`cloister_project_quota{project="course",resource="cpu_cores"} 2.5`:               true,
		`cloister_project_quota{project="course",resource="memory_bytes"}`:                false,
	})
	admin.do("DELETE", "/v1/sandboxes/"+box.ID, "", client.ProjectHeader, "course")
	check(map[string]bool{`cloister_project_usage{project="course",resource="sandboxes"} 0`: true})
	admin.expect(t, http.StatusNoContent, "DELETE", "/v1/projects/course", "")
	check(map[string]bool{`project="course"`: false, `project="default"`: true})
}
