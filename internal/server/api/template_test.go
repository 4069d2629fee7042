package api_test

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// TestTemplateBuild follows the SDK: it registers a build, uploads its files, starts it, and polls until the log ends.
func TestTemplateBuild(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster, c := newCaller(t)
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error, 1)
		go func() { done <- cluster.Run(ctx) }()
		defer func() { cancel(); <-done }()

		asked := decode[struct{ TemplateID, BuildID string }](t, c.do("POST", "/v3/templates", `{"name":"mine:v1","memoryMB":256}`))
		link := decode[struct{ URL string }](t, c.do("GET", "/templates/"+asked.TemplateID+"/files/abc", ""))
		open := &caller{handler: c.handler} // the link is all that an upload needs
		if w := open.do("PUT", strings.TrimPrefix(link.URL, "http://example.com"), "archive"); w.Code != 200 {
			t.Fatalf("%d %s", w.Code, w.Body)
		}
		build := "/templates/" + asked.TemplateID + "/builds/" + asked.BuildID
		w := c.do("POST", "/v2"+build, `{"fromImage":"debian:bookworm","steps":[{"type":"COPY","args":["a","/b","",""],"filesHash":"abc","extra":1}]}`)
		if w.Code != 202 || w.Header().Get("Content-Length") != "0" || w.Body.Len() != 0 {
			t.Fatalf("%d %v %q", w.Code, w.Header(), w.Body)
		}
		synctest.Wait()
		if got := cluster.Node.Requests()[0].GetSources(); fmt.Sprint(got) != "[docker://debian:bookworm debian:bookworm]" {
			t.Errorf("sources %v", got)
		}
		for i := range 150 {
			cluster.Node.AppendLog(asked.BuildID, fmt.Sprint("line ", i))
		}
		cluster.Node.FinishBuild(asked.BuildID, "", "exit code 1")
		lines := poll(t, c, build)
		if lines != 152 {
			t.Errorf("%d lines", lines)
		}
		// After the node drops the build, its result remains and its log has no more entries.
		<-time.After(time.Second)
		cluster.Node.ForgetBuilds()
		if w := c.do("GET", build+"/status?logsOffset=152", ""); !strings.Contains(w.Body.String(), `"status":"error","logEntries":[],"logs":[],"reason":{"message":"exit code 1"`) {
			t.Errorf("%s", w.Body)
		}
	})
}

// TestTemplateExists follows the route behind the SDK's Template.exists through a failed build and a successful one.
func TestTemplateExists(t *testing.T) {
	cluster, c := newCaller(t)
	build := func(waiting int, failure string, after int) {
		t.Helper()
		asked := decode[struct{ TemplateID, BuildID string }](t, c.ok(t, "POST", "/v3/templates", `{"name":"mine"}`))
		c.expect(t, waiting, "GET", "/templates/aliases/mine", "")
		c.ok(t, "POST", "/v2/templates/"+asked.TemplateID+"/builds/"+asked.BuildID, `{"fromImage":"a"}`)
		c.expect(t, waiting, "GET", "/templates/aliases/mine", "")
		cluster.Node.FinishBuild(asked.BuildID, "sha256:1", failure)
		c.ok(t, "GET", "/v1/builds/"+asked.BuildID, "")
		c.expect(t, after, "GET", "/templates/aliases/mine", "")
	}
	build(http.StatusNotFound, "exit code 1", http.StatusNotFound)
	build(http.StatusNotFound, "", http.StatusOK)
	build(http.StatusOK, "exit code 1", http.StatusOK)
}

// Build steps may contain long scripts, so this body has a higher limit than others.
func TestLongBuild(t *testing.T) {
	_, c := newCaller(t)
	asked := decode[struct{ TemplateID, BuildID string }](t, c.do("POST", "/v3/templates", `{"name":"mine"}`))
	step := `{"type":"run","args":["` + strings.Repeat("#", 100<<10) + `"]}`
	body := `{"fromImage":"a","steps":[` + strings.Repeat(step+",", 29) + step + `]}`
	if w := c.do("POST", "/v2/templates/"+asked.TemplateID+"/builds/"+asked.BuildID, body); w.Code != 202 {
		t.Errorf("%d %.200s", w.Code, w.Body)
	}
	if w := c.do("POST", "/v3/templates", body); w.Code != 413 {
		t.Errorf("%d %.200s", w.Code, w.Body)
	}
}

// poll follows a build as the SDK does, and returns how many lines of log it saw.
func poll(t *testing.T, c *caller, build string) int {
	t.Helper()
	for lines := 0; ; {
		got := decode[struct {
			Status     string
			LogEntries []struct{ Timestamp, Level, Message string }
		}](t, c.do("GET", fmt.Sprintf("%s/status?logsOffset=%d", build, lines), ""))
		lines += len(got.LogEntries)
		if len(got.LogEntries) > 100 {
			t.Fatalf("%d log lines in one response, want at most 100", len(got.LogEntries))
		}
		if got.Status == "error" && len(got.LogEntries) == 0 {
			return lines
		}
	}
}

func FuzzBuildStatus(f *testing.F) {
	f.Add("0", "100", "info")
	f.Add("2147483647", "0", "")
	f.Add("-1", "1e3", "loud")
	cluster := servertest.NewCluster(f, nil)
	c := &caller{handler: cluster.Handler(), key: cluster.Key(f)}
	f.Fuzz(func(t *testing.T, offset, limit, level string) {
		q := strings.NewReplacer("%", "%25", "&", "%26", "#", "%23", " ", "+", "+", "%2B")
		for _, r := range offset + limit + level {
			if r <= ' ' || r > '~' {
				return
			}
		}
		w := c.do("GET", "/templates/base/builds/"+servertest.BaseBuild+"/status?logsOffset="+q.Replace(offset)+"&limit="+q.Replace(limit)+"&level="+q.Replace(level), "")
		if w.Code != 200 && w.Code != 400 {
			t.Fatalf("%d %s", w.Code, w.Body)
		}
	})
}

// TestCreateBeforeFirstTemplate creates a sandbox before a new cluster has built its template.
func TestCreateBeforeFirstTemplate(t *testing.T) {
	c, admin := newCaller(t)
	if _, err := c.Templates.Records.DeleteTemplate(t.Context(), servertest.BaseID); err != nil {
		t.Fatal(err)
	}
	for body, want := range map[string]int{`{}`: http.StatusServiceUnavailable, `{"template":"nope"}`: http.StatusNotFound} {
		w := admin.do("POST", "/v1/sandboxes", body)
		if w.Code != want || strings.Contains(w.Body.String(), "a new cluster builds it") != (want == http.StatusServiceUnavailable) {
			t.Errorf("%s: %d %s", body, w.Code, w.Body)
		}
	}
}
