package api_test

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// sdkBuild is a build as an SDK knows it.
type sdkBuild struct{ TemplateID, BuildID string }

func (b sdkBuild) path() string { return "/templates/" + b.TemplateID + "/builds/" + b.BuildID }

type sdkStatus struct {
	BuildID, Status string
	LogEntries      []struct{ Message string }
	Reason          struct{ Message string }
}

func (c *caller) announceBuild(t *testing.T, name string) sdkBuild {
	t.Helper()
	return decode[sdkBuild](t, c.ok(t, "POST", "/v3/templates", fmt.Sprintf(`{"name":%q}`, name)))
}

func (c *caller) startBuild(t *testing.T, name, body string) sdkBuild {
	t.Helper()
	b := c.announceBuild(t, name)
	c.ok(t, "POST", "/v2"+b.path(), body)
	return b
}

func (c *caller) buildStatus(t *testing.T, b sdkBuild) sdkStatus {
	t.Helper()
	return decode[sdkStatus](t, c.ok(t, "GET", b.path()+"/status", ""))
}

func (c *caller) finishBuild(t *testing.T, cluster *servertest.Cluster, b sdkBuild, failure string) {
	t.Helper()
	cluster.Node.FinishBuild(b.BuildID, "sha256:"+b.BuildID, failure)
	c.buildStatus(t, b)
}

func (c *caller) wantTag(t *testing.T, name, tag string, b sdkBuild) {
	t.Helper()
	if got := c.ok(t, "GET", "/templates/"+name+"/tags", "").Body.String(); !strings.Contains(got, fmt.Sprintf(`"tag":%q,"buildID":%q`, tag, b.BuildID)) {
		t.Errorf("tags %s, want %s for build %s", got, tag, b.BuildID)
	}
}

const fromImageA = `{"fromImage":"a"}`

// TestWorkersShareOneBuild has 200 workers arrive before, during and after a build.
func TestWorkersShareOneBuild(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster, c := newCaller(t)
		var workers sync.WaitGroup
		var capacity sync.Mutex
		random := rand.New(rand.NewPCG(5, 5))
		for range 200 {
			arrival, upload := time.Duration(random.Int64N(3e9)), time.Duration(random.Int64N(5e8))
			workers.Go(func() {
				servertest.Sleep(arrival)
				if c.do("GET", "/templates/aliases/task", "").Code != http.StatusOK {
					b := c.announceBuild(t, "task")
					servertest.Sleep(upload)
					c.ok(t, "POST", "/v2"+b.path(), fromImageA)
					for tries := 0; tries < 20 && c.buildStatus(t, b).Status != "ready"; tries++ {
						servertest.Sleep(200 * time.Millisecond)
					}
					if got := c.buildStatus(t, b); got.Status != "ready" || got.BuildID != b.BuildID || len(got.LogEntries) != 2 {
						t.Errorf("build %s: %+v", b.BuildID, got)
					}
				}
				capacity.Lock()
				defer capacity.Unlock()
				box := decode[struct{ SandboxID string }](t, c.ok(t, "POST", "/v2/sandboxes", `{"templateID":"task"}`))
				c.ok(t, "DELETE", "/sandboxes/"+box.SandboxID, "")
			})
		}
		servertest.Sleep(2 * time.Second)
		cluster.Node.FinishBuild(cluster.Node.Requests()[0].GetBuildId(), "sha256:1", "")
		workers.Wait()
		if n := len(cluster.Node.Requests()); n != 1 {
			t.Errorf("the node ran %d builds", n)
		}
	})
}

func TestOnlyIdenticalBuildsMerge(t *testing.T) {
	cluster, c := newCaller(t)
	for i, body := range []string{
		fromImageA, `{"fromImage":"b"}`, `{"fromImage":"a","startCmd":"x"}`, `{"fromImage":"a","steps":[{"type":"ENV","args":["A","1"]}]}`,
		`{"fromImage":"a","fromImageRegistry":{"type":"registry","username":"u","password":"p"}}`,
		`{"fromImage":"a","force":true}`, `{"fromImage":"a","force":true}`,
	} {
		if c.startBuild(t, "app", body); len(cluster.Node.Requests()) != i+1 {
			t.Fatalf("%s did not run", body)
		}
	}
	larger := decode[sdkBuild](t, c.ok(t, "POST", "/v3/templates", `{"name":"app","memoryMB":2048}`))
	c.ok(t, "POST", "/v2"+larger.path(), fromImageA)
	if n := len(cluster.Node.Requests()); n != 8 {
		t.Errorf("%d builds ran, want 8", n)
	}
}

// TestMergedBuild checks that a request keeps its ID, its tags and its place in the order of requests, also across a restart.
func TestMergedBuild(t *testing.T) {
	cluster, c := newCaller(t)
	first, other := c.startBuild(t, "app", fromImageA), c.startBuild(t, "app", `{"fromImage":"b"}`)
	last, tagged := c.startBuild(t, "app", fromImageA), c.startBuild(t, "app:two", fromImageA)
	c.expect(t, http.StatusConflict, "POST", "/v2"+last.path(), fromImageA)
	c.wantTag(t, "app", "two", first)
	cluster.Restart(t, nil)
	cluster.Join(t, cluster.Node)
	c.handler = cluster.Handler()
	c.finishBuild(t, cluster, first, "")
	c.finishBuild(t, cluster, other, "")
	c.wantTag(t, "app", "default", first)
	c.wantTag(t, "app", "two", first)
	if got := c.buildStatus(t, tagged); got.Status != "ready" {
		t.Errorf("%+v", got)
	}
	c.ok(t, "GET", "/v1/builds/"+last.BuildID, "")
	c.ok(t, "POST", "/v2/sandboxes", `{"templateID":"app:`+last.BuildID+`"}`)

	first, last = c.startBuild(t, "canceled", fromImageA), c.startBuild(t, "canceled", fromImageA)
	c.ok(t, "DELETE", "/v1/builds/"+last.BuildID, "")
	if a, b := c.buildStatus(t, first), c.buildStatus(t, last); a.Status != "error" || b.Reason != a.Reason {
		t.Errorf("after a cancellation: %+v and %+v", a, b)
	}
	if got := c.buildStatus(t, c.startBuild(t, "canceled", fromImageA)); got.Status != "building" {
		t.Errorf("a retry: %+v", got)
	}
}

func TestReplacedBuildsRetainTheirResults(t *testing.T) {
	cluster, c := newCaller(t)
	var all []sdkBuild
	failures := []string{"", "exit code 1"}
	for i := range 16 {
		all = append(all, c.startBuild(t, "app", fmt.Sprintf(`{"fromImage":"a%d"}`, i)))
		c.finishBuild(t, cluster, all[i], failures[i%2])
	}
	cluster.Node.ForgetBuilds()
	for i, b := range all {
		if got := c.buildStatus(t, b); got.Reason.Message != failures[i%2] || (got.Status == "ready") != (i%2 == 0) {
			t.Errorf("build %d: %+v", i, got)
		}
		c.ok(t, "GET", "/v1/builds/"+b.BuildID, "")
	}
	c.expect(t, http.StatusNotFound, "POST", "/v2/sandboxes", `{"templateID":"app:`+all[0].BuildID+`"}`)
}

func TestExistsMeansThatItCanStart(t *testing.T) {
	cluster, c := newCaller(t)
	one := c.startBuild(t, "app:one", fromImageA)
	c.finishBuild(t, cluster, one, "")
	c.wantTag(t, "app", "two", c.startBuild(t, "app:two", fromImageA))
	for name, want := range map[string]int{"app:one": 200, "APP:One": 200, "app:two": 404, "app:three": 404, "app:default": 404, "app": 404} {
		c.expect(t, want, "GET", "/templates/aliases/"+name, "")
	}
	cluster.Cluster.Images.Set("aaaaaa", "sha256:"+one.BuildID, false)
	c.expect(t, http.StatusNotFound, "GET", "/templates/aliases/app:one", "")
}
