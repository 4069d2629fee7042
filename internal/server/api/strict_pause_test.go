package api_test

import (
	"context"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

func TestStrictPauseNeedsAnAgentThatResponds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := servertest.NewCluster(t, func(cfg *server.Config) {
			cfg.DialGuest = func(context.Context, types.NodeID, types.SandboxID, uint16) (net.Conn, error) {
				conn, silent := net.Pipe()
				go func() { _, _ = io.Copy(io.Discard, silent) }()
				return conn, nil
			}
		})
		c := &caller{handler: cluster.Handler(), key: cluster.Key(t)}
		pause := "/sandboxes/" + c.create(t, `{"templateID":"base","timeout":600}`) + "/pause"
		const strict = `{"requireHealthyGuest":true}`
		if w := c.do("POST", pause, strict); w.Code != http.StatusServiceUnavailable || !strings.Contains(w.Body.String(), "requireHealthyGuest") {
			t.Errorf("a strict pause: %d %s", w.Code, w.Body)
		}
		c.ok(t, "POST", pause, "") // so it was still running
		if w := c.do("POST", pause, strict); w.Code != http.StatusConflict {
			t.Errorf("a strict pause of a paused sandbox: %d %s", w.Code, w.Body)
		}
	})
}
