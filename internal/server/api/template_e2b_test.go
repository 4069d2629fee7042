package api_test

import (
	"fmt"
	"net/http"
	"runtime"
	"strings"
	"testing"

	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

func TestE2BNamesAndWording(t *testing.T) {
	_, c := newCaller(t)
	for _, name := range []string{"nope", "base:nope"} {
		if w := c.do("POST", "/v2/sandboxes", `{"templateID":"`+name+`"}`); !strings.Contains(w.Body.String(), "not found") {
			t.Errorf("%s: %s", name, w.Body)
		}
	}
	for _, name := range []string{"app-", "app_", "_app", "-app", "team_/app", "app:-x", "app:.x"} {
		c.announceBuild(t, name)
	}
}

func TestPlatformInImageName(t *testing.T) {
	cluster, c := newCaller(t)
	for i, platform := range []string{"linux/" + runtime.GOARCH, "$BUILDPLATFORM", `\"linux/x86_64\" `} {
		c.startBuild(t, fmt.Sprint("app", i), `{"fromImage":"--platform=`+platform+` python:3"}`)
		if got := cluster.Node.Requests()[i].GetSources()[0]; got != "docker://python:3" {
			t.Errorf("%s: source %q", platform, got)
		}
	}
}

func TestViewersSeeNoCredentials(t *testing.T) {
	cluster, c := newCaller(t)
	b := c.startBuild(t, "app", fromImageA)
	cluster.Node.SaveBuild(b.BuildID, &agentv1.GuestSettings{Env: map[string]string{"GH_TOKEN": "made-up", "URL": "https://made-up@git", "MODE": "fast"}})
	c.finishBuild(t, cluster, b, "")
	_, viewer := c.newKey(t, `{"name":"viewer","role":"viewer"}`)
	for _, path := range []string{"/v1/templates", "/v1/templates/app", "/v1/builds/" + b.BuildID} {
		if got := viewer.ok(t, "GET", path, "").Body.String(); strings.Contains(got, "made-up") || !strings.Contains(got, "fast") {
			t.Errorf("a viewer reads %s", got)
		}
		if got := c.ok(t, "GET", path, "").Body.String(); !strings.Contains(got, "made-up") {
			t.Errorf("an administrator reads %s", got)
		}
	}
}

func TestFirstUseShowsProgress(t *testing.T) {
	_, c := newCaller(t)
	got := c.do("POST", "/v2/sandboxes", `{"templateID":"desktop"}`).Body.String()
	if !strings.Contains(got, "25%") || !strings.Contains(got, "ahead of time with `cloister template install desktop`") {
		t.Error(got)
	}
}

func TestE2BTagRequests(t *testing.T) {
	_, c := newCaller(t)
	if got := c.ok(t, "POST", "/templates/tags", `{"target":"base","tags":["v1","V1"]}`).Body.String(); !strings.Contains(got, `["v1"]`) {
		t.Error(got)
	}
	c.ok(t, "DELETE", "/templates/tags", `{"name":"base","tags":["v1","never"]}`)
	c.expect(t, http.StatusNotFound, "GET", "/templates/aliases/base:v1", "")
}

func TestE2BTemplatePages(t *testing.T) {
	_, c := newCaller(t)
	for _, name := range []string{"a", "b", "b", "b"} {
		c.announceBuild(t, name)
	}
	for path, item := range map[string]string{"/v2/templates": `"templateID"`, "/templates/b": `"status"`} {
		first := c.ok(t, "GET", path+"?limit=2", "")
		rest := c.ok(t, "GET", path+"?limit=2&nextToken="+first.Header().Get("X-Next-Token"), "")
		if strings.Count(first.Body.String(), item) != 2 || strings.Count(rest.Body.String(), item) != 1 || rest.Header().Get("X-Next-Token") != "" {
			t.Errorf("%s: pages %s and %s", path, first.Body, rest.Body)
		}
		c.expect(t, http.StatusBadRequest, "GET", path+"?nextToken=x", "")
	}
}

func TestOldNodeGetsNoBuildOnlyVariables(t *testing.T) {
	cluster, c := newCaller(t)
	cluster.Node.Level = 6
	cluster.Join(t, cluster.Node)
	const body = `{"fromImage":"a","steps":[{"type":"ENV","args":["INDEX","https://ada:made-up@a.test"]}]}`
	c.expect(t, http.StatusServiceUnavailable, "POST", "/v2"+c.announceBuild(t, "app").path(), body)
}
