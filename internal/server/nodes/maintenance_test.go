package nodes_test

import (
	"context"
	"errors"
	"strings"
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

// announceStop makes a node report its shutdown, and reject calls as a stopping daemon does.
func announceStop(t *testing.T, c *servertest.Cluster, n *servertest.Node) {
	t.Helper()
	n.Stopping = true
	if err := c.Report(t, n, false); err != nil {
		t.Error(err)
	}
	n.Fail(connect.NewWireError(connect.CodeUnavailable, errors.New("its daemon is stopping")))
}

// restart takes a node through a restart in the background: it stops for 8 seconds, and is away for longer than node-down-after.
func restart(t *testing.T, c *servertest.Cluster, n *servertest.Node) (done <-chan struct{}) {
	t.Helper()
	announceStop(t, c, n)
	back := make(chan struct{})
	go func() {
		defer close(back)
		servertest.Sleep(8 * time.Second)
		c.Agents.Set(n.ID, nil)
		c.Nodes.NodeUnreachable(n.ID)
		servertest.Sleep(25 * time.Second)
		n.Stopping = false
		n.Fail(nil)
		c.Join(t, n)
	}()
	return back
}

func forkOnce(ctx context.Context, c *servertest.Cluster, id types.SandboxID) (types.Sandbox, error) {
	forks, err := c.Sandboxes.Fork(ctx, id, sandboxes.ForkRequest{Count: 1, Timeout: time.Hour})
	if err != nil {
		return types.Sandbox{}, err
	}
	return forks[0].Sandbox, forks[0].Err
}

func TestRequestsOutlastARestart(t *testing.T) {
	type request func(context.Context, *servertest.Cluster, types.SandboxID) (types.Sandbox, error)
	for name, send := range map[string]request{
		"timeout": func(ctx context.Context, c *servertest.Cluster, id types.SandboxID) (types.Sandbox, error) {
			return c.Sandboxes.SetTimeout(ctx, id, time.Hour)
		},
		"pause": func(ctx context.Context, c *servertest.Cluster, id types.SandboxID) (types.Sandbox, error) {
			return c.Sandboxes.Pause(ctx, id, "")
		},
		"fork": forkOnce,
		"create": func(ctx context.Context, c *servertest.Cluster, _ types.SandboxID) (types.Sandbox, error) {
			return c.Sandboxes.Create(ctx, servertest.MinuteRequest())
		},
	} {
		for phase, delay := range map[string]time.Duration{"stopping": 0, "away": 10 * time.Second} {
			t.Run(name+"/"+phase, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c := servertest.NewRunningCluster(t)
					box := servertest.MustCreate(t, c, sandboxes.CreateRequest{Timeout: time.Hour})
					back := restart(t, c, c.Node)
					servertest.Sleep(delay)
					if _, err := send(t.Context(), c, box.ID); err != nil {
						t.Error(err)
					}
					<-back
					if events := strings.Join(servertest.NodeEventTypes(t, c), " "); strings.Contains(events, "node_down") {
						t.Errorf("events: %s", events)
					}
				})
			})
		}
	}
}

func TestStoppedNodeIsDownInTheEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewRunningCluster(t)
		box := servertest.MustCreate(t, c, sandboxes.CreateRequest{Timeout: time.Hour})
		announceStop(t, c, c.Node)
		c.Agents.Set(c.Node.ID, nil)
		began := time.Now()
		_, err := c.Sandboxes.SetTimeout(t.Context(), box.ID, time.Hour)
		if took := time.Since(began); !errors.Is(err, errdefs.ErrUnavailable) || took < 45*time.Second || took > 47*time.Second {
			t.Errorf("%v after %s", err, took)
		}
		if synctest.Wait(); servertest.StateOf(t, c, box.ID) != types.StateLost {
			t.Error("the sandbox is not lost")
		}
	})
}

func TestStopDoesNotExtendALongTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, func(cfg *server.Config) { servertest.DefaultLimits(cfg); cfg.Limits.DownAfter = time.Minute })
		servertest.Run(t, c)
		announceStop(t, c, c.Node)
		if servertest.Disconnect(t, c, c.Node, 62*time.Second); !c.Cluster.Nodes.IsDown(c.Node.ID) {
			t.Error("the node is not down")
		}
	})
}

func TestCreatesAvoidAStoppingNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, other := servertest.NewRunningCluster(t), servertest.NewNode("bbbbbb")
		c.Join(t, other)
		announceStop(t, c, c.Node)
		c.Node.Fail(nil)
		for began := time.Now(); len(other.Created()) < 8; {
			if box := servertest.MustCreate(t, c, servertest.MinuteRequest()); box.NodeID != other.ID || time.Since(began) > 0 {
				t.Fatalf("created on %s after %s", box.NodeID, time.Since(began))
			}
		}
	})
}

// TestRefusalDoesNotWaitForADrainedNode stops a cordoned node, which would accept nothing after its return.
func TestRefusalDoesNotWaitForADrainedNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, full := servertest.NewRunningCluster(t), servertest.NewNode("bbbbbb")
		full.Room = 1
		c.Join(t, full)
		servertest.RefuseAtOnce(t, c)
		c.Cluster.Nodes.SetSettings(c.Node.ID, types.NodeSettings{Cordoned: true})
		servertest.MustCreate(t, c, servertest.MinuteRequest())
		announceStop(t, c, c.Node)
		began := time.Now()
		if _, err := c.Sandboxes.Create(t.Context(), servertest.MinuteRequest()); !errors.Is(err, errdefs.ErrExhausted) || time.Since(began) > 0 {
			t.Errorf("%v after %s", err, time.Since(began))
		}
	})
}

// hookedNode calls a function before each create or snapshot.
type hookedNode struct {
	*servertest.Node
	beforeCreate, beforeSnapshot func()
}

func (n hookedNode) Create(ctx context.Context, req *agentv1.CreateRequest) (*agentv1.CreateResponse, error) {
	if n.beforeCreate != nil {
		n.beforeCreate()
	}
	return n.Node.Create(ctx, req)
}

func (n hookedNode) Snapshot(ctx context.Context, req *agentv1.SnapshotRequest) (*agentv1.SnapshotResponse, error) {
	if n.beforeSnapshot != nil {
		n.beforeSnapshot()
	}
	return n.Node.Snapshot(ctx, req)
}

func TestForkOutlastsARestartAfterItsSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewRunningCluster(t)
		box := servertest.MustCreate(t, c, sandboxes.CreateRequest{Timeout: time.Hour})
		var back <-chan struct{}
		c.Agents.Set(c.Node.ID, hookedNode{Node: c.Node, beforeCreate: func() { back = restart(t, c, c.Node) }})
		if _, err := forkOnce(t.Context(), c, box.ID); err != nil {
			t.Error(err)
		}
		<-back
	})
}

func TestForkLeavesACordonedNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, other := servertest.NewRunningCluster(t), servertest.NewNode("bbbbbb")
		box := servertest.MustCreate(t, c, servertest.MinuteRequest())
		c.Cluster.Nodes.SetSettings(c.Node.ID, types.NodeSettings{Cordoned: true})
		if _, err := forkOnce(t.Context(), c, box.ID); !errors.Is(err, errdefs.ErrConflict) {
			t.Errorf("without another node: %v", err)
		}
		c.Join(t, other)
		if fork, err := forkOnce(t.Context(), c, box.ID); err != nil || fork.NodeID != other.ID {
			t.Errorf("on node %q: %v", fork.NodeID, err)
		}
	})
}

func TestForkFollowsAMove(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, other := servertest.NewRunningCluster(t), servertest.NewNode("bbbbbb")
		box := servertest.MustCreate(t, c, sandboxes.CreateRequest{Timeout: time.Hour})
		c.Join(t, other)
		c.Agents.Set(c.Node.ID, hookedNode{Node: c.Node, beforeSnapshot: func() {
			if _, err := c.Migration.Move(t.Context(), box.ID); err != nil {
				t.Error(err)
			}
		}})
		if fork, err := forkOnce(t.Context(), c, box.ID); err != nil || fork.NodeID != other.ID {
			t.Errorf("on node %q: %v", fork.NodeID, err)
		}
		if left := strings.Join(other.Checkpoints(), " "); strings.Contains(left, "fork-") {
			t.Errorf("checkpoints: %s", left)
		}
	})
}

func TestDrainWaitsForASlowCreate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, other := servertest.NewRunningCluster(t), servertest.NewNode("bbbbbb")
		c.Agents.Set(c.Node.ID, hookedNode{Node: c.Node, beforeCreate: func() {
			c.Join(t, other)
			if _, err := c.Nodes.DrainNode(t.Context(), "aaaaaa", nodes.DrainRequest{}); err != nil {
				t.Error(err)
			}
			servertest.Advance(t, c, 10*time.Second, other, c.Node)
		}})
		box := servertest.MustCreate(t, c, sandboxes.CreateRequest{Timeout: time.Hour})
		servertest.Advance(t, c, 5*time.Second, other, c.Node)
		if n := servertest.MustGetNode(t, c, "aaaaaa"); n.State != types.NodeDrained || other.Has(box.ID) != agentv1.State_STATE_RUNNING {
			t.Errorf("the node is %s, and has the sandbox as %s", n.State, c.Node.Has(box.ID))
		}
	})
}

// nodeWithCauses is a node whose pauses have their cause.
type nodeWithCauses struct{ *servertest.Node }

func (n nodeWithCauses) Pause(ctx context.Context, req *agentv1.PauseRequest) (*agentv1.PauseResponse, error) {
	resp, err := n.Node.Pause(ctx, req)
	if err == nil {
		resp.Sandbox.Cause = req.GetCause()
	}
	return resp, err
}

func TestRequestsWaitForATemporaryPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, nil)
		box := servertest.MustCreate(t, c, sandboxes.CreateRequest{Timeout: time.Hour})
		c.Agents.Set(c.Node.ID, nodeWithCauses{c.Node})
		if _, err := c.Sandboxes.PauseFor(t.Context(), box.ID, types.CauseMove, ""); err != nil {
			t.Fatal(err)
		}
		defer time.AfterFunc(20*time.Second, func() { _, _, _ = c.Sandboxes.Connect(t.Context(), box.ID, servertest.HourConnect()) }).Stop()
		if _, err := c.Sandboxes.SetTimeout(t.Context(), box.ID, time.Hour); err != nil {
			t.Error(err)
		}
	})
}

// TestCreateWhoseLinkBreaks expects a retry only on a node that restarts, which finishes or cancels its creates before it stops.
func TestCreateWhoseLinkBreaks(t *testing.T) {
	for name, restarts := range map[string]bool{"failure": false, "restart": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := servertest.NewRunningCluster(t)
				broken := &breakingNode{Node: c.Node, broken: make(chan struct{})}
				c.Agents.Set(c.Node.ID, broken)
				created := inBackground(func() error {
					_, err := c.Sandboxes.Create(t.Context(), servertest.MinuteRequest())
					return err
				})
				if synctest.Wait(); restarts {
					back := restart(t, c, c.Node)
					defer func() { <-back }()
				}
				close(broken.broken)
				if err := created(); restarts && err != nil || !restarts && !errors.Is(err, errdefs.ErrOutcomeUnknown) {
					t.Errorf("got %v", err)
				}
			})
		})
	}
}

// breakingNode holds each create until its link breaks.
type breakingNode struct {
	*servertest.Node
	broken chan struct{}
}

func (n *breakingNode) Create(context.Context, *agentv1.CreateRequest) (*agentv1.CreateResponse, error) {
	<-n.broken
	return nil, connect.NewError(connect.CodeUnavailable, errors.Join(errdefs.ErrUnavailable, errdefs.ErrInterrupted))
}
