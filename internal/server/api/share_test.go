package api_test

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

func TestProjectCannotTakeAllBuildsOrImports(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newVMCluster(t, func(cfg *server.Config) {
			cfg.Limits.MaxBuilds = 1
			cfg.DebianImage = func(ctx context.Context, _, _ string, _ func(float64)) (string, error) {
				<-ctx.Done()
				return "", ctx.Err()
			}
		})
		go c.VMImages.Run(t.Context())
		greedy := &caller{handler: c.Handler(), key: c.KeyIn(t, "greedy", types.KeySandboxes)}
		other := greedy.with(c.KeyIn(t, "other", types.KeySandboxes))
		for _, tt := range []struct {
			path, body string
			share      int
		}{
			{"/v1/templates", `{"name":"n%d","sources":["debian:bookworm"]}`, 101}, // one runs, and the others wait
			{"/v1/images", `{"name":"n%d","debian":"bookworm"}`, 16},
		} {
			for i := range tt.share {
				greedy.ok(t, "POST", tt.path, fmt.Sprintf(tt.body, i))
			}
			greedy.expect(t, http.StatusServiceUnavailable, "POST", tt.path, fmt.Sprintf(tt.body, tt.share))
			other.expect(t, http.StatusAccepted, "POST", tt.path, fmt.Sprintf(tt.body, 0))
		}
		<-time.After(6*time.Hour + time.Second)
		if im := decode[client.DiskImage](t, greedy.ok(t, "GET", "/v1/images/n0", "")); !strings.Contains(im.Reason, "did not finish within 6h") {
			t.Errorf("an import that never ends is %s: %s", im.State, im.Reason)
		}
	})
}

func TestRepeatedStartTakesNoBuildSlot(t *testing.T) {
	c := servertest.NewCluster(t, func(cfg *server.Config) { cfg.Limits.MaxBuilds = 1 })
	admin := &caller{handler: c.Handler(), key: c.Key(t)}
	for range 2 {
		asked := decode[struct{ TemplateID, BuildID string }](t, admin.ok(t, "POST", "/v3/templates", `{"name":"mine"}`))
		start := "/v2/templates/" + asked.TemplateID + "/builds/" + asked.BuildID
		admin.ok(t, "POST", start, `{"fromImage":"a"}`)
		admin.expect(t, http.StatusConflict, "POST", start, `{"fromImage":"a"}`)
		admin.ok(t, "DELETE", "/v1/builds/"+asked.BuildID, "")
		admin.ok(t, "GET", "/v1/builds/"+asked.BuildID, "")
	}
}
