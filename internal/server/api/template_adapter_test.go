package api_test

import (
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

const (
	harborTask = "harbor-0123456789abcdef0123456789abcdef"
	harborHost = "harbor-dind-0123456789abcdef0123456789abcdef"
	fromBase   = `{"fromTemplate":"base"}`
	inE2BMode  = `{"fromImage":"a","steps":[{"type":"ENV","args":["CLOISTER_IMAGE_MODE","e2b"]}]}`
)

// buildAsAsked completes a build in the mode that its node was asked for, and returns the node's request.
func (c *caller) buildAsAsked(t *testing.T, cluster *servertest.Cluster, name, body string) *agentv1.BuildRequest {
	t.Helper()
	b := c.startBuild(t, name, body)
	all := cluster.Node.Requests()
	req := all[slices.IndexFunc(all, func(r *agentv1.BuildRequest) bool { return r.GetBuildId() == b.BuildID })]
	guest := &agentv1.GuestSettings{Env: map[string]string{types.ImageModeVariable: req.GetImageMode()}}
	cluster.Node.SetResult(b.BuildID, &agentv1.GetBuildResponse{Guest: guest})
	c.finishBuild(t, cluster, b, "")
	return req
}

// wantExists checks both calls with which adapters look for a template.
func (c *caller) wantExists(t *testing.T, name string, want bool) {
	t.Helper()
	exists := c.do("GET", "/templates/aliases/"+name, "").Code == http.StatusOK
	tagged := strings.Contains(c.ok(t, "GET", "/templates/"+name+"/tags", "").Body.String(), "buildID")
	if exists != want || tagged != want {
		t.Errorf("%s exists: %t, has a tag: %t; want %t", name, exists, tagged, want)
	}
}

func TestModeAndVariablesOfAdapters(t *testing.T) {
	cluster, c := newCaller(t)
	for _, tc := range []struct{ project, name, body, mode, retain string }{
		{`"auto","build_env":"non-secret"`, harborTask, fromImageA, "docker", "all"},
		{`"auto","build_env":"none"`, harborTask, fromImageA, "docker", "none"},
		{`"auto","build_env":"non-secret"`, harborTask, inE2BMode, "", "all"},
		{`"auto"`, harborTask, fromBase, "", "all"},
		{`"e2b"`, harborTask, fromImageA, "", "all"},
		{`"auto"`, harborHost, fromImageA, "", "non-secret"},
		{`"docker"`, harborHost, fromImageA, "", "non-secret"},
		{`"auto"`, "app", fromImageA, "", "non-secret"},
		{`"docker"`, "app", fromImageA, "docker", "non-secret"},
	} {
		c.ok(t, "PATCH", "/v1/projects/default", `{"image_mode":`+tc.project+`}`)
		if got := c.buildAsAsked(t, cluster, tc.name, tc.body); got.GetImageMode() != tc.mode || got.GetBuildEnv() != tc.retain {
			t.Errorf("%+v: got the mode %q, and retains %q", tc, got.GetImageMode(), got.GetBuildEnv())
		}
		c.wantExists(t, tc.name, true)
	}
	c.expect(t, http.StatusBadRequest, "PATCH", "/v1/projects/default", `{"image_mode":"oci"}`)
}

func TestAdaptersRebuildTemplatesInAnotherMode(t *testing.T) {
	cluster, c := newCaller(t)
	const ownMode = "vf-0123456789abcdef01234567"
	c.buildAsAsked(t, cluster, ownMode, inE2BMode)
	c.buildAsAsked(t, cluster, "app", fromImageA)
	c.buildAsAsked(t, cluster, harborTask, fromImageA)
	for _, mode := range []string{"e2b", "auto"} {
		c.ok(t, "PATCH", "/v1/projects/default", `{"image_mode":"`+mode+`"}`)
		c.wantExists(t, harborTask, false)
		c.ok(t, "POST", "/v2/sandboxes", `{"templateID":"`+harborTask+`"}`) // a running job continues
		c.buildAsAsked(t, cluster, harborTask, fromImageA)
		for _, name := range []string{harborTask, ownMode, "app"} {
			c.wantExists(t, name, true)
		}
	}
}

func TestSizeOfSDKBuilds(t *testing.T) {
	cluster, c := newCaller(t)
	for name, want := range map[string]int64{"app": 256, harborTask: 1024, harborHost: 1024} {
		c.ok(t, "POST", "/v3/templates", `{"name":"`+name+`:small","memoryMB":256}`)
		if got := c.buildAsAsked(t, cluster, name, fromImageA).GetResources().GetMemoryBytes() >> 20; got != want {
			t.Errorf("after a small build, %s has %d MiB, want %d", name, got, want)
		}
	}
	if got := c.buildAsAsked(t, cluster, "new", fromImageA); got.GetResources().GetMemoryBytes() != 1<<30 || !got.GetDefaultResources() {
		t.Errorf("a new template has %v; by default: %t", got.GetResources(), got.GetDefaultResources())
	}
}

func TestDockerHostsStartFromTheProjectsTemplate(t *testing.T) {
	cluster, c := newCaller(t)
	const download = `{"fromImage":"ubuntu:24.04","steps":[{"type":"RUN","args":["install-docker"]}]}`
	cluster.AddProjects(t, "other")
	other := &caller{handler: c.handler, key: cluster.KeyIn(t, "other", types.KeySandboxes)}
	c.buildAsAsked(t, cluster, harborHost, download)
	for range 2 {
		base := c.buildAsAsked(t, cluster, "docker-host", fromImageA)
		c.wantExists(t, harborHost, false)
		got := c.buildAsAsked(t, cluster, harborHost, download)
		if got.GetBaseImageDigest() != "sha256:"+base.GetBuildId() || len(got.GetSources())+len(got.GetSteps()) > 0 {
			t.Errorf("the node got %v", got)
		}
		c.wantExists(t, harborHost, true)
	}
	c.ok(t, "PATCH", "/v2/templates/docker-host", `{"public":true}`)
	if got := other.buildAsAsked(t, cluster, harborHost, download); got.GetBaseImageDigest() != "" {
		t.Error("a shared template has replaced the recipe of another project")
	}
}

func TestBuildsThatMayInstallDockerPreferCurrentNodes(t *testing.T) {
	cluster, c := newCaller(t)
	cluster.Node.Level = types.FeatureDockerService.Level() - 1
	cluster.Join(t, cluster.Node)
	install := func(version string) string {
		return `{"fromImage":"a","steps":[{"type":"RUN","args":["apt-get install docker.io=` + version + `"]}]}`
	}
	c.buildAsAsked(t, cluster, harborTask, install("0"))
	c.expect(t, http.StatusServiceUnavailable, "POST", "/v2"+c.announceBuild(t, "app").path(), `{"fromImage":"a","steps":[{"type":"ENV","args":["CLOISTER_SERVICES","docker"]}]}`)
	current := servertest.NewNode("node02")
	cluster.Join(t, current)
	for _, version := range []string{"1", "2", "3"} {
		c.startBuild(t, harborTask, install(version))
	}
	if got := len(current.Requests()); got != 3 {
		t.Errorf("the current node got %d of 3 builds", got)
	}
}
