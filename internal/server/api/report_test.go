package api_test

import (
	"encoding/csv"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/seedtest"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// runTrial creates and kills a sandbox, whose guest has run one command.
func runTrial(t *testing.T, c *servertest.Cluster, admin *caller, metadata string) string {
	t.Helper()
	before := len(c.Node.Changes(0))
	id := admin.create(t, `{"templateID":"base","metadata":`+metadata+`}`)
	admin.do(http.MethodDelete, "/sandboxes/"+id, "")
	changes := c.Node.Changes(0)[before:]
	for _, change := range changes {
		change.Activity = []byte(`{}`)
	}
	changes[len(changes)-1].Activity = []byte(`{"oom_kills":1,"commands":{"boot":"b","total":1,"latest":[{"text":"login hunter2"}]}}`)
	if err := c.ReportChanges(t, c.Node, changes); err != nil {
		t.Fatal(err)
	}
	return id
}

func TestCommandTextNeedsOptInAndPermission(t *testing.T) {
	c, admin := newCaller(t)
	text := func(id, key string) string {
		return decode[client.SandboxRecord](t, admin.do(http.MethodGet, "/v1/sandboxes/"+id+"/record", "", "X-API-Key", key)).Commands.Latest[0].Text
	}
	member, viewer := c.KeyAs(t, types.KeySandboxes), c.KeyAs(t, types.KeyViewer)
	if id := runTrial(t, c, admin, `{"`+types.KeyCommandText+`":"on"}`); text(id, member) != "" || len(c.Node.Created()[0].GetMetadata()) != 0 {
		t.Errorf("without the option, the record has %q, and the node got %v", text(id, member), c.Node.Created()[0].GetMetadata())
	}
	admin.do(http.MethodPatch, "/v1/projects/default", `{"command_text":true}`)
	id := runTrial(t, c, admin, `{}`)
	if text(id, member) != "login hunter2" || text(id, viewer) != "" || c.Node.Created()[1].GetMetadata()[types.KeyCommandText] == "" {
		t.Errorf("a member reads %q, and a viewer %q", text(id, member), text(id, viewer))
	}
	for _, path := range []string{"/v1/report", "/v1/report/records", "/v1/report/csv", "/v1/events"} {
		if w := admin.do(http.MethodGet, path, ""); w.Code != http.StatusOK || !strings.Contains(w.Body.String(), id) || strings.Contains(w.Body.String(), "hunter2") {
			t.Errorf("%s: %d %s", path, w.Code, w.Body)
		}
	}
	c.AddProjects(t, "other")
	other := c.KeyIn(t, "other", types.KeyAdmin)
	for _, path := range []string{"/v1/sandboxes/" + id + "/record", "/unstable/sandboxes/" + id + "/record"} {
		if own, foreign := admin.do(http.MethodGet, path, ""), admin.do(http.MethodGet, path, "", "X-API-Key", other); own.Code != http.StatusOK || foreign.Code != http.StatusNotFound {
			t.Errorf("%s: %d in its project, and %d in another", path, own.Code, foreign.Code)
		}
	}
}

func TestReportSelectsAndExports(t *testing.T) {
	seedtest.IDs(t)
	c, admin := newCaller(t)
	for n := range 3 {
		runTrial(t, c, admin, fmt.Sprintf(`{"job":"j%d","trial":"=1+%d,\"x\""}`, n/2, n))
	}
	for query, want := range map[string]int{"": 3, "metadata=job=j0": 2, "search=JOB%3DJ1": 1, "state=running": 0, "template=base": 3, "until=2000-01-01T00:00:00Z": 0} {
		if r := decode[client.Report](t, admin.do(http.MethodGet, "/v1/report?"+query, "")); r.Sandboxes != want || r.DisturbedBy["out_of_memory"] != want {
			t.Errorf("%q: %d sandboxes, disturbed by %v; want %d", query, r.Sandboxes, r.DisturbedBy, want)
		}
	}
	for _, query := range []string{"since=9999-01-01T00:00:00Z", "since=2027-01-02T00:00:00Z&until=2027-01-01T00:00:00Z", "state=odd", "metadata=job"} {
		if w := admin.do(http.MethodGet, "/v1/report/csv?"+query, ""); w.Code != http.StatusBadRequest {
			t.Errorf("%q: %d %s", query, w.Code, w.Body)
		}
	}
	first := admin.do(http.MethodGet, "/v1/report/records?limit=2", "")
	rest := decode[[]client.SandboxRecord](t, admin.do(http.MethodGet, "/v1/report/records?limit=2&next="+first.Header().Get(client.NextTokenHeader), ""))
	if len(rest) != 1 || strings.Contains(first.Body.String(), rest[0].ID) {
		t.Errorf("the second page has %+v", rest)
	}
	rows, err := csv.NewReader(admin.do(http.MethodGet, "/v1/report/csv?metadata=job=j1", "").Body).ReadAll()
	if err != nil || len(rows) != 2 || rows[1][slices.Index(rows[0], "metadata.trial")] != `'=1+2,"x"` || rows[1][1] != "out_of_memory" {
		t.Errorf("%q, %v", rows, err)
	}
}
