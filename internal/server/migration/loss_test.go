package migration_test

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	nodev1 "github.com/cloister-dev/cloister/internal/rpc/gen/node/v1"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

func TestLostAndFound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewRunningCluster(t)
		box, paused := servertest.MustCreate(t, c, sandboxes.CreateRequest{Timeout: time.Hour}), servertest.MustCreate(t, c, servertest.MinuteRequest())
		servertest.MustPause(t, c, paused.ID)
		if err := c.Report(t, c.Node, false); err != nil {
			t.Fatal(err)
		}
		servertest.Disconnect(t, c, c.Node, 17*time.Second)
		got, err := c.Sandboxes.Get(t.Context(), box.ID)
		if err != nil || got.State != types.StateLost || got.Reason == "" || got.EndedAt.IsZero() {
			t.Errorf("%+v, %v", got, err)
		}
		if s := servertest.StateOf(t, c, paused.ID); s != types.StatePaused {
			t.Errorf("paused sandbox is %s, want paused", s)
		}
		for _, id := range []types.SandboxID{box.ID, paused.ID} {
			if _, _, err := c.Sandboxes.Connect(t.Context(), id, servertest.HourConnect()); !errors.Is(err, errdefs.ErrUnavailable) {
				t.Errorf("Connect to an unreachable sandbox: %v, want ErrUnavailable", err)
			}
		}
		servertest.Sleep(3 * time.Hour) // a lost sandbox is retained while its node may return
		if s := servertest.StateOf(t, c, box.ID); s != types.StateLost {
			t.Errorf("state after 3 hours is %s, want lost", s)
		}
		c.Agents.Set("aaaaaa", c.Node)
		if err := c.Report(t, c.Node, false); err != nil { // an empty incremental report
			t.Fatal(err)
		}
		if got, err := c.Sandboxes.Get(t.Context(), box.ID); err != nil || got.State != types.StateRunning || got.Reason != "" || !got.EndedAt.IsZero() {
			t.Errorf("after the node reconnected: %+v, %v", got, err)
		}
		for _, kind := range []string{"lost", "found"} {
			if events, err := c.Cluster.Events(t.Context(), cluster.EventQuery{SandboxID: box.ID, Type: kind}); err != nil || len(events) != 1 {
				t.Errorf("%d events %s, %v", len(events), kind, err)
			}
		}
	})
}

// unresponsiveNode is a node that never receives pauses or resumes.
type unresponsiveNode struct{ *servertest.Node }

func unheard(ctx context.Context) error {
	<-ctx.Done()
	return connect.NewError(connect.CodeUnavailable, ctx.Err())
}

func (unresponsiveNode) Pause(ctx context.Context, _ *agentv1.PauseRequest) (*agentv1.PauseResponse, error) {
	return nil, unheard(ctx)
}

func (unresponsiveNode) Resume(ctx context.Context, _ *agentv1.ResumeRequest) (*agentv1.ResumeResponse, error) {
	return nil, unheard(ctx)
}

// A command that never reached the node leaves the state unchanged, even if the node was marked down meanwhile.
func TestUndeliveredCommandKeepsState(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewRunningCluster(t)
		box, paused := servertest.MustCreate(t, c, sandboxes.CreateRequest{Timeout: time.Hour}), servertest.MustCreate(t, c, servertest.MinuteRequest())
		servertest.MustPause(t, c, paused.ID)
		if err := c.Report(t, c.Node, false); err != nil {
			t.Fatal(err)
		}
		c.Agents.Set(c.Node.ID, unresponsiveNode{c.Node})
		servertest.Sleep(4 * time.Second)
		ctx, cancel := context.WithCancel(t.Context())
		var g sync.WaitGroup
		g.Go(func() { _, _ = c.Sandboxes.Pause(ctx, box.ID, "") })
		g.Go(func() { _, _ = c.Sandboxes.Resume(ctx, paused.ID, sandboxes.ConnectRequest{Timeout: time.Hour}) })
		synctest.Wait()
		servertest.Disconnect(t, c, c.Node, 13*time.Second)
		if s := servertest.StateOf(t, c, box.ID); s != types.StateLost {
			t.Errorf("sandbox of an offline node is %s, want lost", s)
		}
		cancel()
		g.Wait()
		if s := servertest.StateOf(t, c, paused.ID); s != types.StatePaused {
			t.Errorf("paused sandbox is %s, want paused", s)
		}
		c.Agents.Set(c.Node.ID, c.Node)
		if err := c.Report(t, c.Node, false); err != nil {
			t.Fatal(err)
		}
		if a, b := servertest.StateOf(t, c, box.ID), servertest.StateOf(t, c, paused.ID); a != types.StateRunning || b != types.StatePaused {
			t.Errorf("after the node reconnected: %s and %s, want running and paused", a, b)
		}
	})
}

// Until a returning node sends its full report, none of its sandboxes is reported as deleted.
func TestLostUntilFullReport(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewRunningCluster(t)
		box := servertest.MustCreate(t, c, sandboxes.CreateRequest{Timeout: time.Hour})
		servertest.Disconnect(t, c, c.Node, 17*time.Second)
		c.Agents.Set(c.Node.ID, c.Node)
		if _, err := c.Nodes.Register(t.Context(), &nodev1.RegisterRequest{
			Level: int32(types.CurrentLevel), NodeId: string(c.Node.ID), Name: "node-" + string(c.Node.ID), Version: "test", Architecture: "amd64", Kernel: "6.1",
			Engines: []*nodev1.Engine{{Name: "gvisor", Version: c.Node.EngineVersion}}, Capacity: c.Node.Load().GetCapacity(),
		}); err != nil {
			t.Fatal(err)
		}
		if _, _, err := c.Sandboxes.Connect(t.Context(), box.ID, servertest.HourConnect()); !errors.Is(err, errdefs.ErrUnavailable) {
			t.Errorf("Connect before the full report: %v, want ErrUnavailable", err)
		}
		c.Join(t, c.Node)
		if s := servertest.StateOf(t, c, box.ID); s != types.StateRunning {
			t.Errorf("state after the full report is %s, want running", s)
		}
	})
}

// TestNodeReturnsWithoutSandbox reconnects a node that has lost its sandboxes.
func TestNodeReturnsWithoutSandbox(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewRunningCluster(t)
		box, kept := servertest.MustCreate(t, c, servertest.MinuteRequest()), servertest.MustCreate(t, c, servertest.MinuteRequest())
		servertest.Disconnect(t, c, c.Node, 17*time.Second)
		c.Node.Lose(box.ID)
		c.Join(t, c.Node)
		if s := servertest.StateOf(t, c, box.ID); s != types.StateLost {
			t.Errorf("missing sandbox is %s, want lost", s)
		}
		if s := servertest.StateOf(t, c, kept.ID); s != types.StateRunning {
			t.Errorf("reported sandbox is %s, want running", s)
		}
		if _, err := c.Sandboxes.SetTimeout(t.Context(), box.ID, time.Minute); !errors.Is(err, errdefs.ErrNotFound) {
			t.Errorf("SetTimeout on a lost sandbox: %v, want ErrNotFound", err)
		}
	})
}

// TestKillLost checks that a sandbox that is killed while its node is offline disappears immediately, and is killed when the node returns,
// even after a server restart.
func TestKillLost(t *testing.T) {
	for _, restart := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			c := servertest.NewRunningCluster(t)
			box := servertest.MustCreate(t, c, sandboxes.CreateRequest{Timeout: time.Hour})
			servertest.Disconnect(t, c, c.Node, 17*time.Second)
			if err := c.Sandboxes.Kill(t.Context(), box.ID); err != nil {
				t.Fatal(err)
			}
			if _, err := c.Sandboxes.Get(t.Context(), box.ID); !errors.Is(err, errdefs.ErrNotFound) {
				t.Errorf("after the kill: %v", err)
			}
			if restart {
				c.Restart(t, servertest.DefaultLimits)
				servertest.Run(t, c)
			}
			c.Join(t, c.Node)
			if _, err := c.Sandboxes.Get(t.Context(), box.ID); !errors.Is(err, errdefs.ErrNotFound) {
				t.Errorf("Get after the node reconnected: %v, want ErrNotFound", err)
			}
			servertest.Sleep(3 * time.Second)
			synctest.Wait()
			if has := c.Node.Has(box.ID); has != agentv1.State_STATE_UNSPECIFIED {
				t.Errorf("node still has the sandbox in state %s", has)
			}
			if left, err := c.Records.KillIntents(t.Context()); err != nil || len(left) != 0 {
				t.Errorf("%v, %v", left, err)
			}
		})
	}
}

// TestBrokenLinkMakesNodeSuspect checks that a node whose link broke immediately stops receiving sandboxes, and is ready with its next report.
func TestBrokenLinkMakesNodeSuspect(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewRunningCluster(t)
		c.Nodes.NodeUnreachable("aaaaaa")
		c.Nodes.NodeUnreachable("nobody")
		if n := servertest.MustGetNode(t, c, "aaaaaa"); n.State != types.NodeSuspect {
			t.Errorf("node is %s, want suspect", n.State)
		}
		if _, err := c.Sandboxes.Create(t.Context(), servertest.MinuteRequest()); !errors.Is(err, errdefs.ErrExhausted) {
			t.Errorf("Create on a suspect node: %v, want ErrExhausted", err)
		}
		servertest.Sleep(2 * time.Second)
		if n := servertest.MustGetNode(t, c, "aaaaaa"); n.State != types.NodeSuspect {
			t.Errorf("node later changed to %s, want suspect", n.State)
		}
		c.Nodes.NodeReachable("aaaaaa")
		if err := c.Report(t, c.Node, false); err != nil {
			t.Fatal(err)
		}
		servertest.MustCreate(t, c, servertest.MinuteRequest())
	})
}

// newReplicatedCluster returns a cluster of three nodes, the first of which has a replicated paused sandbox.
func newReplicatedCluster(t *testing.T) (c *servertest.Cluster, others [2]*servertest.Node, box types.Sandbox) {
	t.Helper()
	c = servertest.NewCluster(t, servertest.DefaultLimits)
	box = servertest.MustCreate(t, c, servertest.MinuteRequest())
	box = servertest.MustPause(t, c, box.ID)
	for i, id := range []types.NodeID{"bbbbbb", "cccccc"} {
		others[i] = servertest.NewNode(id)
		c.Join(t, others[i])
	}
	servertest.Run(t, c)
	servertest.Sleep(3 * time.Second)
	synctest.Wait()
	return c, others, box
}

func records(t *testing.T, c *servertest.Cluster) []types.Replica {
	t.Helper()
	all, err := c.Records.Replicas(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return all
}

func TestReplicaIsCreatedAndFenced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, others, box := newReplicatedCluster(t)
		b, d := others[0], others[1]
		all := records(t, c)
		if len(all) != 1 || all[0].Home != "aaaaaa" || len(all[0].Holders) != 1 || all[0].Checkpoint != box.Checkpoint || !c.Node.Guarded(box.ID) {
			t.Fatalf("records %+v", all)
		}
		if got := slices.Concat(b.Replicas(), d.Replicas()); len(got) != 1 || got[0] != box.Checkpoint {
			t.Errorf("replicas %v", got)
		}
		if _, _, err := c.Sandboxes.Connect(t.Context(), box.ID, servertest.HourConnect()); err != nil || len(records(t, c)) != 0 {
			t.Errorf("resumed: %v, %+v", err, records(t, c))
		}
		servertest.Advance(t, c, 70*time.Second, c.Node, b, d)
		if got := slices.Concat(b.Replicas(), d.Replicas()); len(got) != 1 {
			t.Errorf("replicas of the running sandbox: %v; want the seed", got)
		}
		if err := c.Sandboxes.Kill(t.Context(), box.ID); err != nil {
			t.Fatal(err)
		}
		// Unneeded replicas are eventually deleted.
		for range 70 {
			for _, n := range []*servertest.Node{c.Node, b, d} {
				if err := c.Report(t, n, false); err != nil {
					t.Fatal(err)
				}
			}
			servertest.Sleep(time.Second)
		}
		if got := slices.Concat(b.Replicas(), d.Replicas()); len(got) != 0 {
			t.Errorf("remaining replicas: %v", got)
		}
	})
}

// TestFenceBlocksResume checks that a sandbox is not resumed on its node while a recovery elsewhere cannot be ruled out.
func TestFenceBlocksResume(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _, box := newReplicatedCluster(t)
		c.Records.FailWrites("", false)
		if _, _, err := c.Sandboxes.Connect(t.Context(), box.ID, servertest.HourConnect()); !errors.Is(err, errdefs.ErrUnavailable) || c.Node.Resumes() != 0 {
			t.Errorf("%v, %d resumes", err, c.Node.Resumes())
		}
		c.Records.Heal()
		if _, _, err := c.Sandboxes.Connect(t.Context(), box.ID, servertest.HourConnect()); err != nil {
			t.Error(err)
		}
	})
}

// TestRecovery recovers a paused sandbox from a replica when its node goes down. The old copy is deleted when the node returns.
func TestRecovery(t *testing.T) {
	for _, fault := range []string{"", "Receive", "Arrive"} {
		t.Run("fault "+fault, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, others, box := newReplicatedCluster(t)
				b, d := others[0], others[1]
				for _, n := range []*servertest.Node{b, d} {
					if fault != "" {
						n.FailOn(fault, servertest.Fault{Err: servertest.ErrUnreachable, Times: 2, After: fault == "Arrive"})
					}
				}
				servertest.Disconnect(t, c, c.Node, 60*time.Second, b, d)
				got, err := c.Sandboxes.Get(t.Context(), box.ID)
				if err != nil || got.State != types.StatePaused || got.NodeID == "aaaaaa" || got.Generation <= box.Generation {
					t.Fatalf("%+v, %v", got, err)
				}
				if got, _, err = c.Sandboxes.Connect(t.Context(), box.ID, servertest.HourConnect()); err != nil || got.State != types.StateRunning {
					t.Fatalf("%+v, %v", got, err)
				}
				c.Join(t, c.Node) // with its old copy
				if at, _ := c.Sandboxes.Get(t.Context(), box.ID); at.NodeID != got.NodeID || at.State != types.StateRunning {
					t.Errorf("stale copy replaced the recovered sandbox: %+v", at)
				}
				servertest.Sleep(3 * time.Second)
				synctest.Wait()
				if has := c.Node.Has(box.ID); has != agentv1.State_STATE_UNSPECIFIED {
					t.Errorf("stale copy is still %s", has)
				}
			})
		})
	}
}

// TestKillReplicatedSandbox checks that a killed sandbox is never recovered.
func TestKillReplicatedSandbox(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, others, box := newReplicatedCluster(t)
		b, d := others[0], others[1]
		servertest.Disconnect(t, c, c.Node, 10*time.Second, b, d)
		c.Agents.Set("aaaaaa", c.Node)
		if err := c.Sandboxes.Kill(t.Context(), box.ID); err != nil || len(records(t, c)) != 0 {
			t.Errorf("%v, %+v", err, records(t, c))
		}
		servertest.Disconnect(t, c, c.Node, 40*time.Second, b, d)
		if _, err := c.Sandboxes.Get(t.Context(), box.ID); !errors.Is(err, errdefs.ErrNotFound) {
			t.Error(err)
		}
	})
}

// TestRecoveryAfterARestart checks that a restarted server waits for a grace period before it recovers sandboxes.
func TestRecoveryAfterARestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, others, box := newReplicatedCluster(t)
		b, d := others[0], others[1]
		c.Agents.Set("aaaaaa", nil)
		c.Restart(t, servertest.DefaultLimits)
		c.Join(t, b)
		c.Join(t, d)
		servertest.Run(t, c)
		servertest.Disconnect(t, c, c.Node, 20*time.Second, b, d)
		if all := records(t, c); len(all) != 1 || all[0].Home != "aaaaaa" {
			t.Errorf("recovered before the grace period expired: %+v", all)
		}
		servertest.Disconnect(t, c, c.Node, 20*time.Second, b, d)
		if got, err := c.Sandboxes.Get(t.Context(), box.ID); err != nil || got.NodeID == "aaaaaa" {
			t.Errorf("%+v, %v", got, err)
		}
	})
}

func TestRemoveNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, others, box := newReplicatedCluster(t)
		b, d := others[0], others[1]
		lost := servertest.MustCreate(t, c, servertest.MinuteRequest())
		for lost.NodeID != "aaaaaa" {
			lost = servertest.MustCreate(t, c, servertest.MinuteRequest())
		}
		if err := c.Nodes.RemoveNode(t.Context(), "node-aaaaaa", false); !errors.Is(err, errdefs.ErrConflict) {
			t.Errorf("a node with sandboxes: %v", err)
		}
		servertest.Disconnect(t, c, c.Node, 16*time.Second, b, d)
		if err := c.Nodes.RemoveNode(t.Context(), "node-aaaaaa", false); err != nil {
			t.Fatal(err)
		}
		if got, err := c.Sandboxes.Get(t.Context(), box.ID); err != nil || got.NodeID == "aaaaaa" || got.State != types.StatePaused {
			t.Errorf("paused sandbox: %+v, %v", got, err)
		}
		if _, err := c.Sandboxes.Get(t.Context(), lost.ID); !errors.Is(err, errdefs.ErrNotFound) {
			t.Errorf("lost sandbox: %v, want ErrNotFound", err)
		}
		if _, err := c.Nodes.GetNode(t.Context(), "aaaaaa"); !errors.Is(err, errdefs.ErrNotFound) {
			t.Error(err)
		}
		if left, err := c.Records.Nodes(t.Context()); err != nil || len(left) != 2 {
			t.Errorf("%d records, %v", len(left), err)
		}
	})
}

func TestRemoveNodeByForce(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	box := servertest.MustCreate(t, c, servertest.MinuteRequest())
	if err := c.Nodes.RemoveNode(t.Context(), "aaaaaa", true); err != nil {
		t.Fatal(err)
	}
	if c.Node.Has(box.ID) != agentv1.State_STATE_UNSPECIFIED {
		t.Error("removed node still has its sandbox")
	}
	if err := c.Nodes.RemoveNode(t.Context(), "aaaaaa", true); !errors.Is(err, errdefs.ErrNotFound) {
		t.Error(err)
	}
}

// TestForceRemoveStoppedNode force-removes a node that has just stopped and is not marked down yet.
func TestForceRemoveStoppedNode(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	box := servertest.MustCreate(t, c, servertest.MinuteRequest())
	c.Agents.Set("aaaaaa", nil)
	if err := c.Nodes.RemoveNode(t.Context(), "aaaaaa", true); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Sandboxes.Get(t.Context(), box.ID); !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("sandbox of the removed node: %v, want ErrNotFound", err)
	}
}
