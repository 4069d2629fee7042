package liveness_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// TestNodesHaveLeases checks that a node's record lasts as long as its heartbeats, even across a server restart.
func TestNodesHaveLeases(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		change := func(cfg *server.Config) {
			servertest.WithLeases(cfg)
			servertest.DefaultLimits(cfg)
		}
		c := servertest.NewCluster(t, change)
		stop := servertest.RunServer(t, c.Server)
		presence := func() (store.Presence, bool) {
			t.Helper()
			all, err := c.Records.Presences(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			if len(all) == 0 {
				return store.Presence{}, false
			}
			return all[0], true
		}
		beat := func() {
			t.Helper()
			if err := c.Report(t, c.Node, false); err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
		}
		for range 20 {
			beat()
			servertest.Sleep(2 * time.Second)
		}
		if p, ok := presence(); !ok || p.Name != "node-aaaaaa" || p.Epoch == 0 {
			t.Errorf("presence record of a reporting node: %+v, %t", p, ok)
		}
		stop()
		c.Restart(t, change)
		stop = servertest.RunServer(t, c.Server)
		if n := servertest.MustGetNode(t, c, "aaaaaa"); n.State != types.NodeSuspect {
			t.Errorf("node with a lease but no report is %s, want suspect", n.State)
		}
		servertest.Sleep(16*time.Second + 500*time.Millisecond) // the server checks its nodes every second
		if _, ok := presence(); ok {
			t.Error("lease did not expire after the heartbeats stopped")
		}
		if n := servertest.MustGetNode(t, c, "aaaaaa"); n.State != types.NodeDown {
			t.Errorf("node without a lease is %s, want down", n.State)
		}
		c.Join(t, c.Node)
		beat()
		if _, ok := presence(); !ok || servertest.MustGetNode(t, c, "aaaaaa").State != types.NodeReady {
			t.Error("reconnected node has no lease or is not ready")
		}
		servertest.Sleep(2 * time.Second)
		want := []string{"node_registered", "node_down", "node_registered", "node_ready"}
		if diff := cmp.Diff(want, servertest.NodeEventTypes(t, c)); diff != "" {
			t.Error(diff)
		}
		stop()
		c.Restart(t, change)
		servertest.RunServer(t, c.Server)
		servertest.Sleep(2 * time.Second)
		c.Join(t, c.Node)
		beat()
		servertest.Sleep(2 * time.Second)
		if diff := cmp.Diff(append(want, "node_registered"), servertest.NodeEventTypes(t, c)); diff != "" {
			t.Errorf("unexpected node events after a server restart: %s", diff)
		}
		if err := c.Nodes.RemoveNode(t.Context(), "aaaaaa", true); err != nil {
			t.Fatal(err)
		}
		servertest.Sleep(time.Second)
	})
}
