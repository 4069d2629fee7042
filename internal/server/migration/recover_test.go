package migration_test

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// heartbeats lets time pass while the nodes report every second.
func heartbeats(t *testing.T, c *servertest.Cluster, d time.Duration, nodes ...*servertest.Node) {
	t.Helper()
	servertest.Disconnect(t, c, servertest.NewNode("nobody"), d, nodes...)
}

// interruptRecovery starts the recovery of a paused sandbox on its replica's holder. The holder goes offline before it has
// received the sandbox, and the sandbox's original node comes back.
func interruptRecovery(t *testing.T) (c *servertest.Cluster, holderAndThird [2]*servertest.Node, box types.Sandbox) {
	t.Helper()
	c, others, box := newReplicatedCluster(t)
	holder, third := others[0], others[1]
	if len(holder.Replicas()) == 0 {
		holder, third = third, holder
	}
	holder.FailOn("Receive", servertest.Fault{Err: servertest.ErrUnreachable})
	for i := 0; !records(t, c)[0].Returning; i++ {
		if i == 60 {
			t.Fatal("the recovery did not start")
		}
		servertest.Disconnect(t, c, c.Node, time.Second, holder, third)
	}
	holder.FailOn("Receive", servertest.Fault{})
	c.Join(t, c.Node)
	servertest.Disconnect(t, c, holder, 5*time.Second, c.Node, third)
	return c, [2]*servertest.Node{holder, third}, box
}

// TestResumeWaitsForInterruptedRecovery checks that the original node does not resume a sandbox that was assigned to another node.
func TestResumeWaitsForInterruptedRecovery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, others, box := interruptRecovery(t)
		holder, third := others[0], others[1]
		if _, _, err := c.Sandboxes.Connect(t.Context(), box.ID, servertest.HourConnect()); !errors.Is(err, errdefs.ErrUnavailable) {
			t.Errorf("resume while the assigned node is offline: %v, want ErrUnavailable", err)
		}
		c.Join(t, holder)
		got, _, err := c.Sandboxes.Connect(t.Context(), box.ID, servertest.HourConnect())
		if err != nil || got.State != types.StateRunning || got.NodeID != holder.ID {
			t.Errorf("resume when all nodes are back: %s on node %s, %v", got.State, got.NodeID, err)
		}
		heartbeats(t, c, 3*time.Second, c.Node, holder, third)
		if c.Node.Resumes() != 0 || c.Node.Has(box.ID) != agentv1.State_STATE_UNSPECIFIED {
			t.Errorf("the original node resumed the sandbox %d times and has it as %s", c.Node.Resumes(), c.Node.Has(box.ID))
		}
	})
}

// TestRecoveryFallsBackToOriginalNode loses the only replica during a recovery. The original node still has the checkpoint.
func TestRecoveryFallsBackToOriginalNode(t *testing.T) {
	for _, fault := range []string{"", "Depart", "Return"} {
		t.Run("fault "+fault, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, others, box := interruptRecovery(t)
				holder, third := others[0], others[1]
				if fault != "" {
					c.Node.FailOn(fault, servertest.Fault{Err: servertest.ErrUnreachable, Times: 1, After: fault == "Depart"})
				}
				servertest.Disconnect(t, c, holder, time.Minute, c.Node, third)
				paused, err := c.Sandboxes.Get(t.Context(), box.ID)
				if err != nil || paused.State != types.StatePaused || paused.Checkpoint != box.Checkpoint {
					t.Fatalf("%s in checkpoint %s, %v; want it paused in %s", paused.State, paused.Checkpoint, err, box.Checkpoint)
				}
				if _, _, err := c.Sandboxes.Connect(t.Context(), box.ID, servertest.HourConnect()); err != nil {
					t.Fatal(err)
				}
				c.Join(t, holder)
				heartbeats(t, c, 20*time.Second, c.Node, holder, third)
				got, err := c.Sandboxes.Get(t.Context(), box.ID)
				if err != nil || got.State != types.StateRunning || got.NodeID != c.Node.ID || holder.Has(box.ID) != agentv1.State_STATE_UNSPECIFIED {
					t.Errorf("%s on node %s, %v; the former holder has it as %s", got.State, got.NodeID, err, holder.Has(box.ID))
				}
			})
		})
	}
}

// TestStaleReplicaIsNotRecovered checks that an older checkpoint never replaces a newer one.
func TestStaleReplicaIsNotRecovered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, others, box := newReplicatedCluster(t)
		stale := records(t, c)[0]
		for _, n := range others {
			n.FailOn("Fetch", servertest.Fault{Err: servertest.ErrUnreachable})
		}
		if _, _, err := c.Sandboxes.Connect(t.Context(), box.ID, servertest.HourConnect()); err != nil {
			t.Fatal(err)
		}
		newer := servertest.MustPause(t, c, box.ID)
		servertest.Disconnect(t, c, c.Node, 10*time.Second, others[:]...)
		if err := errors.Join(c.Records.CreateReplica(t.Context(), stale), c.Cluster.ReloadReplica(t.Context(), box.ID)); err != nil {
			t.Fatal(err)
		}
		servertest.Disconnect(t, c, c.Node, 30*time.Second, others[:]...)
		c.Join(t, c.Node)
		heartbeats(t, c, 10*time.Second, c.Node, others[0], others[1])
		if got, err := c.Sandboxes.Get(t.Context(), box.ID); err != nil || got.Checkpoint != newer.Checkpoint {
			t.Errorf("paused in checkpoint %s, %v; want %s", got.Checkpoint, err, newer.Checkpoint)
		}
		if has := c.Node.Has(box.ID); has != agentv1.State_STATE_PAUSED {
			t.Errorf("the node with the newer checkpoint has the sandbox as %s", has)
		}
	})
}

// TestResumeDeletesLateReplicaRecord commits a replica record after its write has timed out. If the record outlived the resume,
// the next server could recover the old checkpoint.
func TestResumeDeletesLateReplicaRecord(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewRunningCluster(t)
		box := servertest.MustPause(t, c, servertest.MustCreate(t, c, servertest.MinuteRequest()).ID)
		holder := servertest.NewNode("bbbbbb")
		c.Join(t, holder)
		c.Records.FailWrites("replicas/", false)
		heartbeats(t, c, 3*time.Second, c.Node, holder)
		c.Records.Heal()
		if !slices.Contains(holder.Replicas(), box.Checkpoint) {
			t.Fatal("the checkpoint was not copied")
		}
		late := types.Replica{ID: box.ID, Home: box.NodeID, Generation: box.Generation, Checkpoint: box.Checkpoint, Holders: []types.NodeID{holder.ID}}
		if err := c.Records.CreateReplica(t.Context(), late); err != nil {
			t.Fatal(err)
		}
		if _, _, err := c.Sandboxes.Connect(t.Context(), box.ID, servertest.HourConnect()); err != nil || len(records(t, c)) != 0 {
			t.Errorf("resume: %v; records %+v, want none", err, records(t, c))
		}
	})
}
