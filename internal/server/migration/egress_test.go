package migration_test

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/nodes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// TestRulesKeepSandboxOffOldNode drains and then loses a node, while the only other one cannot enforce outbound rules.
func TestRulesKeepSandboxOffOldNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, old := servertest.NewCluster(t, withBucket), servertest.NewNode("oldold")
		old.Level = 2
		req := servertest.MinuteRequest()
		req.Timeout = time.Hour
		plain := servertest.MustCreate(t, c, req)
		req.Egress = &types.EgressRules{Deny: []string{"192.0.2.7"}}
		running, paused := servertest.MustCreate(t, c, req), servertest.MustPause(t, c, servertest.MustCreate(t, c, req).ID)
		c.Join(t, old)
		servertest.Run(t, c)
		if _, err := c.Nodes.DrainNode(t.Context(), string(c.Node.ID), nodes.DrainRequest{}); err != nil {
			t.Fatal(err)
		}
		servertest.Advance(t, c, 5*time.Second, c.Node, old)
		if n := servertest.MustGetNode(t, c, string(c.Node.ID)); n.Drain.Left != 2 || !strings.Contains(fmt.Sprint(n.Drain.Failed), "cannot enforce outbound rules") {
			t.Errorf("drain: %+v", n.Drain)
		}
		servertest.Disconnect(t, c, c.Node, 40*time.Second, old)
		for id, want := range map[types.SandboxID]types.NodeID{plain.ID: old.ID, running.ID: c.Node.ID, paused.ID: c.Node.ID} {
			if got, _ := c.Cluster.Index.Get(id); got.NodeID != want {
				t.Errorf("the sandbox with rules %+v is on node %s, want %s", got.Egress, got.NodeID, want)
			}
		}
	})
}
