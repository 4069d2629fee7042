package migration_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// TestKillFailedSandboxOnOfflineNode kills a sandbox that failed while its node was offline. It stays deleted after a server restart.
func TestKillFailedSandboxOnOfflineNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewRunningCluster(t)
		box := servertest.MustCreate(t, c, sandboxes.CreateRequest{Timeout: time.Hour})
		servertest.Disconnect(t, c, c.Node, 17*time.Second)
		c.Node.Crash(box.ID, "out of memory")
		if err := c.Sandboxes.Kill(t.Context(), box.ID); err != nil {
			t.Fatal(err)
		}
		c.Restart(t, servertest.DefaultLimits)
		servertest.Run(t, c)
		c.Join(t, c.Node)
		servertest.Advance(t, c, 5*time.Second, c.Node)
		if got, err := c.Sandboxes.Get(t.Context(), box.ID); !errors.Is(err, errdefs.ErrNotFound) {
			t.Errorf("killed sandbox is %s, %v; want ErrNotFound", got.State, err)
		}
	})
}

// TestKillOnPartitionedNode kills a replicated sandbox on a partitioned node while another node recovers it. The recovered copy is killed
// once the first node reports.
func TestKillOnPartitionedNode(t *testing.T) {
	for _, name := range []string{"in time", "brought back", "brought back and resumed", "another server"} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, others, box := newReplicatedCluster(t)
				b, d := others[0], others[1]
				away := 40 * time.Second
				if name == "in time" {
					away = 5 * time.Second
				}
				servertest.Disconnect(t, c, c.Node, away, b, d)
				if name == "brought back and resumed" {
					if _, _, err := c.Sandboxes.Connect(t.Context(), box.ID, servertest.HourConnect()); err != nil {
						t.Fatal(err)
					}
				}
				if name == "another server" {
					c.Restart(t, servertest.DefaultLimits)
					servertest.Run(t, c)
					c.Join(t, b)
					c.Join(t, d)
				}
				if _, err := c.Node.Kill(t.Context(), &agentv1.KillRequest{Id: string(box.ID)}); err != nil {
					t.Fatal(err)
				}
				c.Join(t, c.Node)
				if err := c.Report(t, c.Node, false); err != nil {
					t.Fatal(err)
				}
				if _, err := c.Sandboxes.Get(t.Context(), box.ID); !errors.Is(err, errdefs.ErrNotFound) {
					t.Errorf("Get after the node reported the kill: %v, want ErrNotFound", err)
				}
				servertest.Advance(t, c, 15*time.Second, c.Node, b, d)
				for _, n := range []*servertest.Node{c.Node, b, d} {
					if has := n.Has(box.ID); has != agentv1.State_STATE_UNSPECIFIED {
						t.Errorf("node %s still has the sandbox in state %s", n.ID, has)
					}
				}
				if left := records(t, c); len(left) > 0 {
					t.Errorf("records %+v", left)
				}
				if left, err := c.Records.Placements(t.Context()); err != nil || len(left) > 0 {
					t.Errorf("placements %+v, %v", left, err)
				}
				if left, err := c.Records.KillIntents(t.Context()); err != nil || len(left) > 0 {
					t.Errorf("remaining kill intents: %+v, %v", left, err)
				}
				if told, err := c.Cluster.Events(t.Context(), cluster.EventQuery{SandboxID: box.ID, Type: "kill_wanted"}); err != nil ||
					name != "in time" && len(told) != 1 {
					t.Errorf("events %+v, %v", told, err)
				}
			})
		})
	}
}

// TestKillEventOfMovedSandbox deletes the placement before the node reports the kill.
func TestKillEventOfMovedSandbox(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		if _, err := p.Migration.Move(t.Context(), p.box.ID); err != nil {
			t.Fatal(err)
		}
		p.advanceBoth(t, 2*time.Second)
		if err := p.Sandboxes.Kill(t.Context(), p.box.ID); err != nil {
			t.Fatal(err)
		}
		servertest.Sleep(3 * time.Second)
		p.reportBoth(t)
		if all, err := p.Server.Cluster.Events(t.Context(), cluster.EventQuery{Type: "killed", Limit: 9}); err != nil || len(all) != 1 {
			t.Errorf("%d events, %v; want 1", len(all), err)
		}
	})
}
