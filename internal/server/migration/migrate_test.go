package migration_test

import (
	"errors"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/nodes"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// pair is a running cluster of two nodes. The first node has one sandbox.
type pair struct {
	*servertest.Cluster
	a, b *servertest.Node
	box  types.Sandbox
}

func newPair(t *testing.T) *pair {
	t.Helper()
	c := servertest.NewCluster(t, func(cfg *server.Config) { cfg.Limits.SnapshotReplicas = 1 })
	p := &pair{Cluster: c, a: c.Node, b: servertest.NewNode("bbbbbb")}
	p.box = servertest.MustCreate(t, c, sandboxes.CreateRequest{Timeout: time.Hour})
	c.Join(t, p.b)
	servertest.Run(t, c)
	return p
}

// reportBoth sends a report from both nodes.
func (p *pair) reportBoth(t *testing.T) {
	t.Helper()
	for _, n := range []*servertest.Node{p.a, p.b} {
		if err := p.Report(t, n, false); err != nil {
			t.Fatal(err)
		}
	}
}

// advanceBoth advances the clock while the nodes report every second.
func (p *pair) advanceBoth(t *testing.T, d time.Duration) {
	t.Helper()
	for ; d > 0; d -= time.Second {
		p.reportBoth(t)
		servertest.Sleep(time.Second)
		synctest.Wait()
	}
	p.reportBoth(t)
}

func (p *pair) drain(t *testing.T, req nodes.DrainRequest) {
	t.Helper()
	if _, err := p.Nodes.DrainNode(t.Context(), "aaaaaa", req); err != nil {
		t.Fatal(err)
	}
}

// check asserts that the sandbox is in a state on one node, and absent from the other.
func (p *pair) check(t *testing.T, at *servertest.Node, state types.SandboxState, wire agentv1.State) {
	t.Helper()
	got, err := p.Sandboxes.Get(t.Context(), p.box.ID)
	if err != nil || got.NodeID != at.ID || got.State != state {
		t.Errorf("index has node %s, state %s, error %v", got.NodeID, got.State, err)
	}
	for _, n := range []*servertest.Node{p.a, p.b} {
		want := agentv1.State_STATE_UNSPECIFIED
		if n == at {
			want = wire
		}
		if has := n.Has(p.box.ID); has != want {
			t.Errorf("sandbox on node %s is %s, want %s", n.ID, has, want)
		}
	}
}

func TestDrain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		paused := servertest.MustCreate(t, p.Cluster, servertest.MinuteRequest())
		for paused.NodeID != "aaaaaa" {
			paused = servertest.MustCreate(t, p.Cluster, servertest.MinuteRequest())
		}
		servertest.MustPause(t, p.Cluster, paused.ID)
		p.drain(t, nodes.DrainRequest{Reason: "new disk"})
		if n := servertest.MustGetNode(t, p.Cluster, "aaaaaa"); n.State != types.NodeDraining || !n.Settings.Cordoned {
			t.Errorf("node is %s, want draining and cordoned", n.State)
		}
		p.advanceBoth(t, 6*time.Second)
		n := servertest.MustGetNode(t, p.Cluster, "aaaaaa")
		if n.State != types.NodeDrained || n.Drain == nil || n.Drain.Left != 0 || n.Drain.Moved < 2 || len(n.Drain.Failed) != 0 {
			t.Errorf("%s, %+v", n.State, n.Drain)
		}
		p.check(t, p.b, types.StateRunning, agentv1.State_STATE_RUNNING)
		if got, err := p.Sandboxes.Get(t.Context(), paused.ID); err != nil || got.State != types.StatePaused || got.NodeID != "bbbbbb" {
			t.Errorf("%+v, %v", got, err)
		}
		if box := servertest.MustCreate(t, p.Cluster, servertest.MinuteRequest()); box.NodeID != "bbbbbb" {
			t.Errorf("a drained node got %s", box.ID)
		}
		// A restarted server finds the moved sandbox before any report.
		p.Restart(t, nil)
		if got, err := p.Sandboxes.Get(t.Context(), p.box.ID); err != nil || got.NodeID != "bbbbbb" {
			t.Errorf("after a restart: %+v, %v", got, err)
		}
		// Its record is deleted with it.
		p.Join(t, p.a)
		p.Join(t, p.b)
		servertest.Run(t, p.Cluster)
		if err := p.Sandboxes.Kill(t.Context(), p.box.ID); err != nil {
			t.Fatal(err)
		}
		p.advanceBoth(t, 3*time.Second)
		if _, err := p.Records.Placement(t.Context(), p.box.ID); !errors.Is(err, errdefs.ErrNotFound) {
			t.Errorf("placement after the kill: %v, want ErrNotFound", err)
		}
	})
}

// TestMoveFaults fails each command of a move, before and after it takes effect. The sandbox must end up running on exactly one node.
func TestMoveFaults(t *testing.T) {
	tests := []struct {
		node    string
		command string
		fault   servertest.Fault
	}{
		{"b", "Fetch", servertest.Fault{Err: servertest.ErrInternal, Times: 1}},
		{"a", "Depart", servertest.Fault{Err: servertest.ErrInternal, Times: 1}},
		{"a", "Depart", servertest.Fault{Err: servertest.ErrUnreachable, Times: 1}},
		{"a", "Depart", servertest.Fault{Err: servertest.ErrUnreachable, Times: 1, After: true}},
		{"b", "Receive", servertest.Fault{Err: servertest.ErrInternal, Times: 1}},
		{"b", "Receive", servertest.Fault{Err: servertest.ErrUnreachable, Times: 1, After: true}},
		{"b", "Arrive", servertest.Fault{Err: servertest.ErrUnreachable, Times: 1}},
		{"b", "Arrive", servertest.Fault{Err: servertest.ErrUnreachable, Times: 1, After: true}},
		{"b", "Arrive", servertest.Fault{Err: servertest.ErrUnreachable, Times: 8}},
		{"b", "Arrive", servertest.Fault{Err: servertest.ErrInternal, Times: 1}},
		{"a", "Forget", servertest.Fault{Err: servertest.ErrUnreachable, Times: 1}},
		{"a", "Forget", servertest.Fault{Err: servertest.ErrUnreachable, Times: 1, After: true}},
	}
	for _, tt := range tests {
		name := tt.node + " " + tt.command + " " + tt.fault.Err.Error()
		if tt.fault.After {
			name += " after"
		}
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := newPair(t)
				node := p.a
				if tt.node == "b" {
					node = p.b
				}
				node.FailOn(tt.command, tt.fault)
				p.drain(t, nodes.DrainRequest{})
				p.advanceBoth(t, 40*time.Second)
				p.check(t, p.b, types.StateRunning, agentv1.State_STATE_RUNNING)
				if n := servertest.MustGetNode(t, p.Cluster, "aaaaaa"); n.State != types.NodeDrained {
					t.Errorf("%s, %+v", n.State, n.Drain)
				}
			})
		})
	}
}

// TestMoveRollbackIsRetried fails both the last step before the commit and the rollback. The sandbox waits on both nodes, and continues on the
// source once that responds.
func TestMoveRollbackIsRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		p.b.FailOn("Receive", servertest.Fault{Err: servertest.ErrInternal})
		p.a.FailOn("Return", servertest.Fault{Err: servertest.ErrUnreachable, Times: 1})
		p.drain(t, nodes.DrainRequest{})
		p.advanceBoth(t, 2*time.Second)
		if has := p.a.Has(p.box.ID); has != agentv1.State_STATE_MIGRATING {
			t.Errorf("sandbox on the source is %s, want migrating", has)
		}
		no := false
		if _, err := p.Nodes.UpdateNode(t.Context(), "aaaaaa", nodes.NodeChange{Cordoned: &no}); err != nil {
			t.Fatal(err)
		}
		p.advanceBoth(t, 10*time.Second)
		p.check(t, p.a, types.StateRunning, agentv1.State_STATE_RUNNING)
		if n := servertest.MustGetNode(t, p.Cluster, "aaaaaa"); n.State != types.NodeReady || n.Drain != nil {
			t.Errorf("after canceling the drain: %s, %+v", n.State, n.Drain)
		}
	})
}

// TestCommitUnknown makes the commit of a move return an error, with and without taking effect.
func TestCommitUnknown(t *testing.T) {
	for _, after := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			p := newPair(t)
			p.Records.FailWrites("placements/", after)
			p.drain(t, nodes.DrainRequest{})
			p.advanceBoth(t, 3*time.Second)
			p.Records.Heal()
			p.advanceBoth(t, 20*time.Second)
			p.check(t, p.b, types.StateRunning, agentv1.State_STATE_RUNNING)
		})
	}
}

// TestServerDiesDuringAMove stops the server before or after the commit. The next server resolves the move from the reports and the
// placement.
func TestServerDiesDuringAMove(t *testing.T) {
	for _, step := range []string{"Receive", "Arrive"} {
		t.Run(step, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := newPair(t)
				p.b.FailOn(step, servertest.Fault{Err: servertest.ErrUnreachable, After: step == "Receive"})
				p.a.FailOn("Return", servertest.Fault{Err: servertest.ErrUnreachable})
				p.b.FailOn("Forget", servertest.Fault{Err: servertest.ErrUnreachable})
				p.drain(t, nodes.DrainRequest{})
				synctest.Wait()
				servertest.Sleep(2 * time.Second)
				p.Restart(t, func(cfg *server.Config) { cfg.Limits.SnapshotReplicas = 1 })
				p.a.FailOn("Return", servertest.Fault{})
				p.b.FailOn(step, servertest.Fault{})
				p.b.FailOn("Forget", servertest.Fault{})
				p.Join(t, p.a)
				p.Join(t, p.b)
				servertest.Run(t, p.Cluster)
				p.advanceBoth(t, 15*time.Second)
				p.check(t, p.b, types.StateRunning, agentv1.State_STATE_RUNNING)
			})
		})
	}
}

// TestCommandsWaitForAMove checks that a command for a moving sandbox runs on the target.
func TestCommandsWaitForAMove(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		release := p.a.Hold()
		p.drain(t, nodes.DrainRequest{})
		synctest.Wait()
		var g sync.WaitGroup
		g.Go(func() {
			if got, err := p.Sandboxes.SetTimeout(t.Context(), p.box.ID, 2*time.Hour); err != nil || got.NodeID != "bbbbbb" {
				t.Errorf("set timeout at %s: %v", got.NodeID, err)
			}
		})
		synctest.Wait()
		if got, _ := p.Sandboxes.Get(t.Context(), p.box.ID); got.State != types.StateMigrating {
			t.Errorf("state during the move is %s, want migrating", got.State)
		}
		release()
		g.Wait()
	})
}

func TestDrainRejectsInvalidRequests(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	for _, req := range []nodes.DrainRequest{{MaxParallel: -1}, {MaxParallel: 1000}, {Timeout: -time.Second}, {Reason: strings.Repeat("x", 300)}} {
		if _, err := c.Nodes.DrainNode(t.Context(), "aaaaaa", req); !errors.Is(err, errdefs.ErrInvalid) {
			t.Errorf("%+v: %v", req, err)
		}
	}
	if _, err := c.Nodes.DrainNode(t.Context(), "nobody", nodes.DrainRequest{}); !errors.Is(err, errdefs.ErrNotFound) {
		t.Error(err)
	}
}

// TestDrainWithoutTarget checks that sandboxes that cannot move are reported, and that force kills them.
func TestDrainWithoutTarget(t *testing.T) {
	for _, force := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			p := newPair(t)
			p.b.FailOn("Receive", servertest.Fault{Err: connect.NewError(connect.CodeResourceExhausted, errors.New("full"))})
			p.drain(t, nodes.DrainRequest{Timeout: 5 * time.Second, Force: force})
			p.advanceBoth(t, 10*time.Second)
			n := servertest.MustGetNode(t, p.Cluster, "aaaaaa")
			if force {
				if _, err := p.Sandboxes.Get(t.Context(), p.box.ID); !errors.Is(err, errdefs.ErrNotFound) || n.State != types.NodeDrained || n.Drain.Ended != 1 {
					t.Errorf("%s, %+v, %v", n.State, n.Drain, err)
				}
				return
			}
			p.check(t, p.a, types.StateRunning, agentv1.State_STATE_RUNNING)
			if n.State != types.NodeCordoned || n.Drain.Left != 1 || len(n.Drain.Failed) != 1 || !strings.Contains(n.Drain.Failed[0].Reason, "full") ||
				!strings.Contains(n.Drain.Error, "timed out") {
				t.Errorf("%s, %+v", n.State, n.Drain)
			}
		})
	}
}

// TestStuckDrain checks that a stuck drain reports the reason immediately, and clears it when it can continue.
func TestStuckDrain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		p.b.Room = 1
		full := servertest.MustCreate(t, p.Cluster, servertest.MinuteRequest())
		for full.NodeID != "bbbbbb" {
			full = servertest.MustCreate(t, p.Cluster, servertest.MinuteRequest())
		}
		p.drain(t, nodes.DrainRequest{})
		p.advanceBoth(t, time.Second)
		if d := servertest.MustGetNode(t, p.Cluster, "aaaaaa").Drain; !strings.Contains(d.Stuck, "has no room") || !strings.Contains(d.Stuck, "--force") {
			t.Errorf("drain without capacity: %+v", d)
		}
		if _, err := p.Nodes.UpdateNode(t.Context(), "bbbbbb", nodes.NodeChange{Cordoned: new(true)}); err != nil {
			t.Fatal(err)
		}
		p.advanceBoth(t, time.Second)
		if d := servertest.MustGetNode(t, p.Cluster, "aaaaaa").Drain; !strings.Contains(d.Stuck, "no other node") {
			t.Errorf("no other node: %+v", d)
		}
		p.b.Room = 0
		if _, err := p.Nodes.UpdateNode(t.Context(), "bbbbbb", nodes.NodeChange{Cordoned: new(false)}); err != nil {
			t.Fatal(err)
		}
		p.advanceBoth(t, 30*time.Second)
		if d := servertest.MustGetNode(t, p.Cluster, "aaaaaa").Drain; d.Stuck != "" || d.DoneAt.IsZero() {
			t.Errorf("drain after capacity was freed: %+v", d)
		}
	})
}

// TestDrainSurvivesARestart checks that a restarted server continues a drain.
func TestDrainSurvivesARestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, nil)
		p := &pair{Cluster: c, a: c.Node, b: servertest.NewNode("bbbbbb"), box: servertest.MustCreate(t, c, servertest.MinuteRequest())}
		p.drain(t, nodes.DrainRequest{}) // the drain does not progress, because this server is not running
		c.Restart(t, func(cfg *server.Config) { cfg.Limits.SnapshotReplicas = 1 })
		c.Join(t, p.a)
		c.Join(t, p.b)
		servertest.Run(t, c)
		p.advanceBoth(t, 6*time.Second)
		p.check(t, p.b, types.StateRunning, agentv1.State_STATE_RUNNING)
		if n := servertest.MustGetNode(t, c, "aaaaaa"); n.State != types.NodeDrained {
			t.Errorf("%s, %+v", n.State, n.Drain)
		}
	})
}

// TestDrainCopiesSnapshots checks that a snapshot that only the node has is copied before the node is drained.
func TestDrainCopiesSnapshots(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		s := servertest.MustSnapshot(t, p.Cluster, p.box.ID, "kept")
		p.b.FailOn("Fetch", servertest.Fault{Err: servertest.ErrUnreachable})
		p.drain(t, nodes.DrainRequest{})
		p.advanceBoth(t, 4*time.Second)
		if n := servertest.MustGetNode(t, p.Cluster, "aaaaaa"); n.State != types.NodeDraining || len(n.Drain.Waiting) != 1 {
			t.Errorf("%s, %+v", n.State, n.Drain)
		}
		p.b.FailOn("Fetch", servertest.Fault{})
		p.advanceBoth(t, 12*time.Second)
		if n := servertest.MustGetNode(t, p.Cluster, "aaaaaa"); n.State != types.NodeDrained {
			t.Errorf("%s, %+v", n.State, n.Drain)
		}
		if got := p.b.Checkpoints(); len(got) != 1 || got[0] != s.Build.ID {
			t.Errorf("the other node has %v", got)
		}
	})
}

// TestArrivesPaused checks that the only copy of a sandbox is left paused if it cannot run on the target.
func TestArrivesPaused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		p.b.FailOn("Arrive", servertest.Fault{Err: servertest.ErrUnreachable})
		p.drain(t, nodes.DrainRequest{})
		p.advanceBoth(t, 3*time.Second)
		p.a.Lose(p.box.ID)
		p.b.FailOn("Arrive", servertest.Fault{Err: servertest.ErrInternal})
		p.advanceBoth(t, 15*time.Second)
		p.check(t, p.b, types.StatePaused, agentv1.State_STATE_PAUSED)
	})
}

// TestForcedDrainOfTheOnlyNode checks that force also abandons data that no other node can store.
func TestForcedDrainOfTheOnlyNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, func(cfg *server.Config) { cfg.Log = slog.New(slog.DiscardHandler) })
		box := servertest.MustCreate(t, c, servertest.MinuteRequest())
		servertest.Run(t, c)
		p := &pair{Cluster: c, a: c.Node, b: c.Node, box: box}
		p.drain(t, nodes.DrainRequest{Force: true})
		p.advanceBoth(t, 6*time.Second)
		if n := servertest.MustGetNode(t, c, "aaaaaa"); n.State != types.NodeDrained || n.Drain.Ended != 1 {
			t.Errorf("%s, %+v", n.State, n.Drain)
		}
	})
}

// TestDrainWaitsForLostSandbox drains a node that is down. Its sandbox still runs.
func TestDrainWaitsForLostSandbox(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := &pair{Cluster: servertest.NewRunningCluster(t), b: servertest.NewNode("bbbbbb")}
		servertest.MustCreate(t, p.Cluster, sandboxes.CreateRequest{Timeout: time.Hour})
		p.Join(t, p.b)
		servertest.Disconnect(t, p.Cluster, p.Node, 20*time.Second, p.b)
		for _, force := range []bool{false, true} {
			p.drain(t, nodes.DrainRequest{Timeout: 5 * time.Second, Force: force})
			servertest.Advance(t, p.Cluster, 12*time.Second, p.b)
			if d := servertest.MustGetNode(t, p.Cluster, "aaaaaa").Drain; d.DoneAt.IsZero() || strings.Contains(d.Error, "may still run") == force {
				t.Errorf("force %t: %+v", force, d)
			}
		}
	})
}
