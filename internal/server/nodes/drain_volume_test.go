package nodes_test

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/server/nodes"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/volumes"
)

// TestDrainWithMountedVolume drains a node whose sandbox can never move. The drain must say so, and kill the sandbox if it is forced.
func TestDrainWithMountedVolume(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, other := servertest.NewRunningCluster(t), servertest.NewNode("bbbbbb")
		if _, err := c.Volumes.Create(t.Context(), volumes.Request{Name: "data"}); err != nil {
			t.Fatal(err)
		}
		box := servertest.MustCreate(t, c, sandboxes.CreateRequest{Timeout: time.Hour, Volumes: []volumes.MountRequest{{Volume: "data", Path: "/data"}}})
		c.Join(t, other)
		drain := func(req nodes.DrainRequest) {
			if _, err := c.Nodes.DrainNode(t.Context(), "aaaaaa", req); err != nil {
				t.Fatal(err)
			}
			servertest.Advance(t, c, 3*time.Second, other, c.Node)
		}
		drain(nodes.DrainRequest{})
		if d := servertest.MustGetNode(t, c, "aaaaaa").Drain; !strings.Contains(d.Stuck, "its volume data") || c.Node.Has(box.ID) != agentv1.State_STATE_RUNNING {
			t.Errorf("%+v; want a drain that is stuck at the running sandbox", d)
		}
		drain(nodes.DrainRequest{Force: true})
		if d := servertest.MustGetNode(t, c, "aaaaaa").Drain; d.Ended != 1 {
			t.Errorf("%+v; want the sandbox to be killed", d)
		}
	})
}
