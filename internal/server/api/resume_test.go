package api_test

import (
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// TestResumeWithoutTimeout checks the default timeout. The E2B routes have their own defaults, which SDK users rely on.
func TestResumeWithoutTimeout(t *testing.T) {
	for _, tt := range []struct {
		name, made, route, body string
		want                    time.Duration // 0: never
	}{
		{"original timeout", `{"timeout_seconds":7200}`, "/v1/sandboxes/ID/resume", ``, 2 * time.Hour},
		{"empty object", `{"timeout_seconds":7200}`, "/v1/sandboxes/ID/resume", `{}`, 2 * time.Hour},
		{"never", `{"timeout_seconds":-1}`, "/v1/sandboxes/ID/resume", `{}`, 0},
		{"original timeout too short", `{"timeout_seconds":20}`, "/v1/sandboxes/ID/resume", `{}`, 5 * time.Minute},
		{"explicit timeout", `{"timeout_seconds":7200}`, "/v1/sandboxes/ID/resume", `{"timeout_seconds":60}`, time.Minute},
		{"the SDK", `{"timeout_seconds":7200}`, "/v2/sandboxes/ID/connect", ``, 5 * time.Minute},
		{"the SDK's older resume", `{"timeout_seconds":7200}`, "/sandboxes/ID/resume", ``, 15 * time.Second},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := servertest.NewCluster(t, nil)
				user := &caller{handler: c.Handler(), key: c.Key(t)}
				box := decode[client.Sandbox](t, user.do("POST", "/v1/sandboxes", tt.made))
				if w := user.do("POST", "/v1/sandboxes/"+box.ID+"/pause", ""); w.Code != http.StatusOK {
					t.Fatalf("pause: %d %s", w.Code, w.Body)
				}
				time.Sleep(10 * time.Minute) //nolint:forbidigo // the bubble's clock
				if w := user.do("POST", strings.Replace(tt.route, "ID", box.ID, 1), tt.body); w.Code/100 != 2 {
					t.Fatalf("resume: %d %s", w.Code, w.Body)
				}
				now := decode[client.Sandbox](t, user.do("GET", "/v1/sandboxes/"+box.ID, ""))
				if got := time.Until(now.EndAt); now.EndAt.IsZero() != (tt.want == 0) || tt.want != 0 && got != tt.want {
					t.Errorf("expires in %s at %s, want %s", got, now.EndAt, tt.want)
				}
			})
		})
	}
}

// TestRejectedPause checks that the E2B route responds with 409 only to a paused sandbox. The SDKs raise no error for that status.
func TestRejectedPause(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	user := &caller{handler: c.Handler(), key: c.Key(t)}
	box := decode[client.Sandbox](t, user.do("POST", "/v1/sandboxes", `{}`))
	c.Node.FailOn("Save", servertest.Fault{Err: wire.ToConnectError(errdefs.Conflictf("a file was renamed"))})
	for prefix, want := range map[string]int{"": http.StatusBadRequest, "/v1": http.StatusConflict} {
		if w := user.do("POST", prefix+"/sandboxes/"+box.ID+"/pause", ""); w.Code != want || !strings.Contains(w.Body.String(), "a file was renamed") {
			t.Errorf("%s/sandboxes: %d %s; want %d with the reason", prefix, w.Code, w.Body, want)
		}
	}
}
