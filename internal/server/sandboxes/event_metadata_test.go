package sandboxes_test

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/webhook"
)

// TestEventsCarryMetadata checks the webhook payload of events that nodes report and that the server derives.
func TestEventsCarryMetadata(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewRunningCluster(t)
		req := sandboxes.CreateRequest{Timeout: time.Hour, Metadata: map[string]string{"job": "17"}}
		killed, unreachable := servertest.MustCreate(t, c, req), servertest.MustCreate(t, c, req)
		servertest.MustPause(t, c, killed.ID)
		if err := c.Sandboxes.Kill(t.Context(), killed.ID); err != nil {
			t.Fatal(err)
		}
		servertest.Advance(t, c, time.Second, c.Node)
		servertest.Disconnect(t, c, c.Node, 17*time.Second)
		c.Agents.Set(c.Node.ID, c.Node)
		servertest.Advance(t, c, time.Second, c.Node)
		servertest.Disconnect(t, c, c.Node, 17*time.Second)
		if err := c.Sandboxes.Kill(t.Context(), unreachable.ID); err != nil {
			t.Fatal(err)
		}
		events, err := c.Cluster.Events(t.Context(), cluster.EventQuery{})
		if err != nil {
			t.Fatal(err)
		}
		for _, e := range events {
			if got := webhook.Payload(e).Metadata; (got["job"] == "17") != (e.SandboxID != "") {
				t.Errorf("event %s has the metadata %v", e.Type, got)
			}
		}
		for _, kind := range []string{"started", "paused", "killed", "lost", "found", "kill_wanted"} {
			if !slices.ContainsFunc(events, func(e cluster.Event) bool { return e.Type == kind }) {
				t.Errorf("no event %s", kind)
			}
		}
	})
}
