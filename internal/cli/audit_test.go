package cli

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// TestAuditWithoutLog queries a server that has no audit log.
func TestAuditWithoutLog(t *testing.T) {
	w := newTokenWorld(t)
	if r := w.do("audit", "ls"); r.code != 1 || !strings.Contains(r.err, "has no audit log") {
		t.Errorf("%+v", r)
	}
	if r := w.do("audit", "ls", "--csv", "-o", "json"); r.code != exitUsage {
		t.Errorf("%+v", r)
	}
}

// TestAuditOfUnknownUser lists the entries of an unknown user, and of a user without entries.
func TestAuditOfUnknownUser(t *testing.T) {
	w := newWorld(t)
	w.must("user", "create", "ada")
	handler := w.cluster.Handler()
	server := httptest.NewServer(http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/v1/audit" { // the test cluster has no audit log
			_, _ = rw.Write([]byte("[]"))
			return
		}
		handler.ServeHTTP(rw, r)
	}))
	defer server.Close()
	for user, output := range map[string]bool{"nobody": true, "ada": false} {
		if r := w.do("audit", "ls", "--user", user, "--api-url", server.URL); r.code != 0 || strings.Contains(r.err, "user "+user+" does not exist") != output {
			t.Errorf("%s: %+v", user, r)
		}
	}
}

func TestAuditShowsProjectsOnlyIfUsed(t *testing.T) {
	w := newWorld(t)
	for project, want := range map[string]string{"default": "WHO FROM", "course": "WHO PROJECT FROM"} {
		server := httptest.NewServer(http.HandlerFunc(func(rw http.ResponseWriter, _ *http.Request) {
			_, _ = rw.Write([]byte(`[{"role": "root", "project": "` + project + `"}]`))
		}))
		out := w.must("audit", "ls", "--api-url", server.URL)
		server.Close()
		if !strings.Contains(strings.Join(strings.Fields(out), " "), want) || strings.Contains(out, project) != (project == "course") {
			t.Errorf("an entry of project %s, want the columns %s:\n%s", project, want, out)
		}
	}
}
