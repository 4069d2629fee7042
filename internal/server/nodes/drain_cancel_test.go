package nodes_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/nodes"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/store"
	"github.com/cloister-dev/cloister/internal/server/volumes"
)

func uncordon(t *testing.T, c *servertest.Cluster) {
	t.Helper()
	if _, err := c.Nodes.UpdateNode(t.Context(), "aaaaaa", nodes.NodeChange{Cordoned: new(false)}); err != nil {
		t.Error(err)
	}
}

// TestUncordonStopsRound cancels a forced drain during its first move, which then fails.
func TestUncordonStopsRound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, other := servertest.NewRunningCluster(t), servertest.NewNode("bbbbbb")
		var boxes []types.Sandbox
		for range 3 {
			boxes = append(boxes, servertest.MustCreate(t, c, sandboxes.CreateRequest{Timeout: time.Hour}))
		}
		if _, err := c.Volumes.Create(t.Context(), volumes.Request{Name: "data"}); err != nil {
			t.Fatal(err)
		}
		c.Join(t, other)
		other.FailOn("Receive", servertest.Fault{Err: servertest.ErrInternal})
		departures := 0
		c.Agents.Set(c.Node.ID, observedNode{c.Node, func() { departures++; uncordon(t, c) }})
		c.Agents.Set(other.ID, noVolumes{other, t})
		if _, err := c.Nodes.DrainNode(t.Context(), "aaaaaa", nodes.DrainRequest{MaxParallel: 1, Force: true}); err != nil {
			t.Fatal(err)
		}
		servertest.Advance(t, c, 3*time.Second, other, c.Node)
		for _, box := range boxes {
			if has := c.Node.Has(box.ID); has != agentv1.State_STATE_RUNNING {
				t.Errorf("the node has sandbox %s as %s, want running", box.ID, has)
			}
		}
		if departures != 1 {
			t.Errorf("%d moves started, want 1", departures)
		}
	})
}

// noVolumes is a node that fails the test if it is sent a volume.
type noVolumes struct {
	*servertest.Node
	t *testing.T
}

func (n noVolumes) PutVolume(ctx context.Context, req *agentv1.PutVolumeRequest) (*agentv1.PutVolumeResponse, error) {
	n.t.Errorf("volume %s is being moved", req.GetVolume().GetName())
	return n.Node.PutVolume(ctx, req)
}

// slowSettings is a store that responds a second late to the next write of node settings.
type slowSettings struct {
	*store.Store
	slow atomic.Bool
}

func (s *slowSettings) UpdateNodeSettings(ctx context.Context, id types.NodeID, change func(*types.NodeSettings) error) (types.NodeSettings, error) {
	if s.slow.Swap(false) {
		defer servertest.Sleep(time.Second)
	}
	return s.Store.UpdateNodeSettings(ctx, id, change)
}

// TestUncordonAsDrainEnds uncordons a node while the server records the end of its drain.
func TestUncordonAsDrainEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, nil)
		settings := &slowSettings{Store: c.Records.Store}
		c.Restart(t, func(cfg *server.Config) { cfg.Settings = settings })
		c.Join(t, c.Node)
		c.Join(t, servertest.NewNode("bbbbbb"))
		servertest.Run(t, c)
		if _, err := c.Nodes.DrainNode(t.Context(), "aaaaaa", nodes.DrainRequest{}); err != nil {
			t.Fatal(err)
		}
		for settings.slow.Store(true); settings.slow.Load(); {
			servertest.Sleep(100 * time.Millisecond)
		}
		uncordon(t, c)
		servertest.Sleep(5 * time.Second)
		if n := servertest.MustGetNode(t, c, "aaaaaa"); n.State != types.NodeReady || n.Settings.Cordoned {
			t.Errorf("the node is %s, cordoned: %v; want ready", n.State, n.Settings.Cordoned)
		}
	})
}
