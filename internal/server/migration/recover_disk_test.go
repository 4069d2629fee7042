package migration_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/nodes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// TestNodeReturnsWithEmptyDisk reconnects a node with an empty disk before it is marked down. Its paused sandbox is recovered from a replica,
// also after a server restart.
func TestNodeReturnsWithEmptyDisk(t *testing.T) {
	for _, restart := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			c, others, box := newReplicatedCluster(t)
			c.Node.Lose(box.ID)
			if restart {
				c.Restart(t, servertest.DefaultLimits)
				servertest.Run(t, c)
				c.Join(t, others[0])
				c.Join(t, others[1])
			}
			c.Join(t, c.Node)
			if len(records(t, c)) != 1 {
				t.Fatal("replica record was deleted")
			}
			if !restart {
				if s := servertest.StateOf(t, c, box.ID); s != types.StatePaused {
					t.Errorf("sandbox is %s, want paused", s)
				}
				if _, _, err := c.Sandboxes.Connect(t.Context(), box.ID, servertest.HourConnect()); !errors.Is(err, errdefs.ErrUnavailable) {
					t.Errorf("Connect on a node that lost the sandbox: %v, want ErrUnavailable", err)
				}
			}
			servertest.Advance(t, c, 5*time.Second, c.Node, others[0], others[1])
			got, err := c.Sandboxes.Get(t.Context(), box.ID)
			if err != nil || got.State != types.StatePaused || got.NodeID == "aaaaaa" {
				t.Fatalf("%+v, %v", got, err)
			}
			if got, _, err = c.Sandboxes.Connect(t.Context(), box.ID, servertest.HourConnect()); err != nil || got.State != types.StateRunning {
				t.Errorf("%+v, %v", got, err)
			}
		})
	}
}

// TestKillAfterDiskLoss checks that a killed sandbox is not recovered.
func TestKillAfterDiskLoss(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, others, box := newReplicatedCluster(t)
		c.Node.Lose(box.ID)
		c.Join(t, c.Node)
		if err := c.Sandboxes.Kill(t.Context(), box.ID); err != nil {
			t.Error(err)
		}
		servertest.Advance(t, c, 5*time.Second, c.Node, others[0], others[1])
		if _, err := c.Sandboxes.Get(t.Context(), box.ID); !errors.Is(err, errdefs.ErrNotFound) {
			t.Error(err)
		}
	})
}

// TestHolderLosesItsDisk checks that a lost replica is replaced.
func TestHolderLosesItsDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, others, box := newReplicatedCluster(t)
		holder, other := others[0], others[1]
		if len(holder.Replicas()) == 0 {
			holder, other = other, holder
		}
		fresh := servertest.NewNode(holder.ID)
		c.Join(t, fresh)
		servertest.Advance(t, c, 3*time.Second, c.Node, other, fresh)
		all := records(t, c)
		if len(all) != 1 || len(all[0].Holders) == 0 {
			t.Fatalf("%+v", all)
		}
		servertest.Disconnect(t, c, c.Node, 40*time.Second, other, fresh)
		if got, err := c.Sandboxes.Get(t.Context(), box.ID); err != nil || got.NodeID == "aaaaaa" || got.State != types.StatePaused {
			t.Errorf("%+v, %v", got, err)
		}
	})
}

// TestForcedRemovalRecoversSandboxes checks that replicated sandboxes survive the forced removal of a reachable node.
func TestForcedRemovalRecoversSandboxes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _, box := newReplicatedCluster(t)
		if _, err := c.Nodes.UpdateNode(t.Context(), "aaaaaa", nodes.NodeChange{AddTaints: []types.Taint{{Key: "a", Effect: types.NoSchedule}}}); err != nil {
			t.Fatal(err)
		}
		if err := c.Nodes.RemoveNode(t.Context(), "aaaaaa", true); err != nil {
			t.Fatal(err)
		}
		if got, err := c.Sandboxes.Get(t.Context(), box.ID); err != nil || got.NodeID == "aaaaaa" || got.State != types.StatePaused {
			t.Errorf("%+v, %v", got, err)
		}
		if has := c.Node.Has(box.ID); has != agentv1.State_STATE_UNSPECIFIED {
			t.Errorf("removed node still has the sandbox in state %s", has)
		}
		if left, err := c.Records.NodeSettings(t.Context()); err != nil || len(left) != 0 {
			t.Errorf("%v, %v", left, err)
		}
	})
}

// newBucketCluster returns a cluster of two nodes with a bucket and no replicas. The first has a paused sandbox.
func newBucketCluster(t *testing.T) (c *servertest.Cluster, other *servertest.Node, box types.Sandbox) {
	t.Helper()
	c = servertest.NewCluster(t, withBucket)
	box = servertest.MustPause(t, c, servertest.MustCreate(t, c, servertest.MinuteRequest()).ID)
	other = servertest.NewNode("bbbbbb")
	c.Join(t, other)
	servertest.Run(t, c)
	servertest.Advance(t, c, 3*time.Second, c.Node, other)
	if got := c.Agents.Stored(); len(got) != 1 || got[0] != box.Checkpoint {
		t.Fatalf("in the bucket: %v", got)
	}
	if got := c.Agents.Readable(); len(got) > 0 {
		t.Errorf("not encrypted: %v", got)
	}
	return c, other, box
}

// TestBucketIsCleared checks that unneeded checkpoints are deleted from the bucket, even if the first attempt fails.
func TestBucketIsCleared(t *testing.T) {
	ends := map[string]func(*testing.T, *servertest.Cluster, types.SandboxID) error{
		"killed": func(t *testing.T, c *servertest.Cluster, id types.SandboxID) error {
			t.Helper()
			return c.Sandboxes.Kill(t.Context(), id)
		},
		"resumed and killed": func(t *testing.T, c *servertest.Cluster, id types.SandboxID) error {
			t.Helper()
			_, _, err := c.Sandboxes.Connect(t.Context(), id, servertest.HourConnect())
			if err != nil {
				return err
			}
			return c.Sandboxes.Kill(t.Context(), id)
		},
	}
	for name, end := range ends {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, other, box := newBucketCluster(t)
				if err := end(t, c, box.ID); err != nil {
					t.Fatal(err)
				}
				c.Node.Fail(servertest.ErrUnreachable)
				other.Fail(servertest.ErrUnreachable)
				servertest.Advance(t, c, 3*time.Second, c.Node, other)
				if len(c.Agents.Stored()) != 1 {
					t.Error("checkpoint was deleted although no node responded")
				}
				c.Node.Fail(nil)
				other.Fail(nil)
				servertest.Advance(t, c, 20*time.Second, c.Node, other)
				if got := c.Agents.Stored(); len(got) != 0 {
					t.Errorf("in the bucket: %v", got)
				}
			})
		})
	}
}

// withBucket replicates paused sandboxes only to a bucket.
func withBucket(cfg *server.Config) {
	servertest.DefaultLimits(cfg)
	cfg.Limits.Bucket, cfg.Limits.SnapshotReplicas = true, 1
}

// TestBucketIsClearedByTheNextServer stops the server before a deletion from the bucket, or during an upload.
func TestBucketIsClearedByTheNextServer(t *testing.T) {
	for _, recorded := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			c := servertest.NewCluster(t, withBucket)
			box := servertest.MustPause(t, c, servertest.MustCreate(t, c, servertest.MinuteRequest()).ID)
			stop := runUntil(t, c)
			if !recorded {
				c.Node.FailOn("Guard", servertest.Fault{Err: servertest.ErrUnreachable})
			}
			servertest.Advance(t, c, 3*time.Second, c.Node)
			if got := c.Agents.Stored(); len(got) != 1 || (len(records(t, c)) == 1) != recorded {
				t.Fatalf("in the bucket: %v, %+v", got, records(t, c))
			}
			c.Node.FailOn("Guard", servertest.Fault{})
			if recorded {
				stop()
			}
			if err := c.Sandboxes.Kill(t.Context(), box.ID); err != nil {
				t.Fatal(err)
			}
			if !recorded {
				stop()
			}
			c.Restart(t, withBucket)
			servertest.Run(t, c)
			c.Join(t, c.Node)
			servertest.Advance(t, c, 11*time.Minute, c.Node) // an earlier server's commands may still execute until then
			if got := c.Agents.Stored(); len(got) != 0 {
				t.Errorf("in the bucket: %v", got)
			}
			if left, err := c.Records.Stored(t.Context()); err != nil || len(left) > 0 {
				t.Errorf("remaining bucket records: %+v, %v", left, err)
			}
		})
	}
}

// TestRecoveredIsNotStoredTwice checks that a recovered sandbox's checkpoint stays in the bucket.
func TestRecoveredIsNotStoredTwice(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, other, box := newBucketCluster(t)
		third := servertest.NewNode("cccccc")
		c.Join(t, third)
		servertest.Disconnect(t, c, c.Node, 40*time.Second, other, third)
		for _, n := range []*servertest.Node{other, third} {
			for _, call := range n.Calls() {
				if call == "RemoveCheckpoint "+box.Checkpoint {
					t.Errorf("node %s deleted the checkpoint", n.ID)
				}
			}
		}
		all := records(t, c)
		if len(all) != 1 || !all[0].Bucket || all[0].Checkpoint != box.Checkpoint || all[0].Home == "aaaaaa" {
			t.Fatalf("%+v", all)
		}
		second := other
		if all[0].Home == third.ID {
			other, second = third, other
		}
		servertest.Disconnect(t, c, other, 40*time.Second, second)
		if got, err := c.Sandboxes.Get(t.Context(), box.ID); err != nil || got.NodeID != second.ID || got.State != types.StatePaused {
			t.Errorf("second recovery: %+v, %v", got, err)
		}
	})
}

// TestRecoveryFromTheBucket recovers a paused sandbox without node replicas after its node goes down or loses its disk.
func TestRecoveryFromTheBucket(t *testing.T) {
	for _, down := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			c, other, box := newBucketCluster(t)
			if down {
				servertest.Disconnect(t, c, c.Node, 40*time.Second, other)
			} else {
				c.Node.Lose(box.ID)
				c.Join(t, c.Node)
				servertest.Advance(t, c, 3*time.Second, c.Node, other)
			}
			got, err := c.Sandboxes.Get(t.Context(), box.ID)
			if err != nil || got.State != types.StatePaused || got.Generation <= box.Generation || down && got.NodeID != "bbbbbb" {
				t.Fatalf("%+v, %v", got, err)
			}
			if got, _, err = c.Sandboxes.Connect(t.Context(), box.ID, servertest.HourConnect()); err != nil || got.State != types.StateRunning {
				t.Errorf("%+v, %v", got, err)
			}
		})
	}
}

func TestConcurrentCopiesAreBothRecorded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, other := servertest.NewCluster(t, func(cfg *server.Config) {
			servertest.DefaultLimits(cfg)
			cfg.Limits.Bucket, cfg.Limits.SnapshotReplicas = true, 2
		}), servertest.NewNode("bbbbbb")
		servertest.MustPause(t, c, servertest.MustCreate(t, c, servertest.MinuteRequest()).ID)
		c.Join(t, other)
		servertest.Run(t, c)
		servertest.Advance(t, c, time.Second, c.Node, other)
		if all := records(t, c); len(all) != 1 || !all[0].Bucket || len(all[0].Holders) != 1 {
			t.Errorf("got the records %+v; want the bucket and a node", all)
		}
	})
}
