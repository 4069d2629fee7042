package nodes_test

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/server/nodes"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// observedNode calls a function before each sandbox departs.
type observedNode struct {
	*servertest.Node
	before func()
}

func (n observedNode) Depart(ctx context.Context, req *agentv1.DepartRequest) (*agentv1.DepartResponse, error) {
	n.before()
	return n.Node.Depart(ctx, req)
}

func TestDrainProgressWithinRound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, other := newLeasedCluster(t), servertest.NewNode("bbbbbb")
		for range 3 {
			servertest.MustCreate(t, c.Cluster, sandboxes.CreateRequest{Timeout: time.Hour})
		}
		c.Join(t, other)
		var seen [][2]int
		c.Agents.Set(c.Node.ID, observedNode{c.Node, func() {
			n, _ := c.Nodes.GetNode(t.Context(), "aaaaaa")
			seen = append(seen, [2]int{n.Drain.Moved, n.Drain.Left})
		}})
		if _, err := c.Nodes.DrainNode(t.Context(), "aaaaaa", nodes.DrainRequest{MaxParallel: 1}); err != nil {
			t.Fatal(err)
		}
		servertest.Advance(t, c.Cluster, 6*time.Second, other, c.Node)
		if want := [][2]int{{0, 3}, {1, 2}, {2, 1}}; !slices.Equal(seen, want) {
			t.Errorf("moved and left: %v, want %v", seen, want)
		}
	})
}
