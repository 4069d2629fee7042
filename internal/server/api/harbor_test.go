package api_test

import (
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// TestHarborCanWaitForRoom checks the only refusal after which Harbor waits. It has to arrive within the SDK's request timeout.
func TestHarborCanWaitForRoom(t *testing.T) {
	const trial = `{"templateID":"base","metadata":{"harbor.trial_name":"task__a"}}`
	for _, tc := range []struct {
		name, project string
		room          int
		waits         bool
	}{
		{name: "full node", project: `{}`, room: 1, waits: true},
		{name: "sandbox quota", project: `{"quota":{"sandboxes":1}}`, room: 9, waits: true},
		{name: "CPU quota", project: `{"quota":{"milli_cpu":3000}}`, room: 9, waits: true},
		{name: "create rate", project: `{"quota":{"creates_per_minute":1}}`, room: 9, waits: true},
		{name: "long create-wait", project: `{"quota":{"sandboxes":1},"create_wait":"10m"}`, room: 9, waits: true},
		{name: "larger than the quota", project: `{"quota":{"milli_cpu":1000}}`, room: 9},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster, c := newCaller(t)
				cluster.Node.Room = tc.room
				c.ok(t, "PATCH", "/v1/projects/default", tc.project)
				if tc.waits {
					c.create(t, trial)
				}
				began := time.Now()
				w := c.do("POST", "/v2/sandboxes", trial)
				waits := strings.Contains(decode[failure](t, w).Message, "maximum number of concurrent")
				if w.Code != http.StatusTooManyRequests || waits != tc.waits || w.Header().Get("Should-Retry") != "false" || time.Since(began) > 45*time.Second {
					t.Errorf("after %v: %d %v %s", time.Since(began), w.Code, w.Header(), w.Body)
				}
			})
		})
	}
}

// TestCreateFromUnfinishedBuild checks E2B's response for NAME:BUILD, after which Harbor follows the build.
func TestCreateFromUnfinishedBuild(t *testing.T) {
	cluster, c := newCaller(t)
	b := c.startBuild(t, "task:small", fromImageA)
	c.wantTag(t, "task", "small", b)
	check := func(reason string) {
		t.Helper()
		w := c.do("POST", "/v2/sandboxes", `{"templateID":"task:`+b.BuildID+`"}`)
		if got := decode[failure](t, w).Message; w.Code != http.StatusNotFound || !strings.Contains(got, "does not exist") || !strings.Contains(got, reason) {
			t.Errorf("%d %s; want 404 and %q", w.Code, got, reason)
		}
	}
	check("is building")
	c.finishBuild(t, cluster, b, "no such package")
	check("no such package")
}
