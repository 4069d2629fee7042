package migration_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/nodes"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// runUntil runs a server until the returned function is called.
func runUntil(t *testing.T, c *servertest.Cluster) (stop func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- c.Run(ctx) }()
	return func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	}
}

// unreplicated sets the default heartbeat timeouts and disables replication.
func unreplicated(cfg *server.Config) { servertest.DefaultLimits(cfg); cfg.Limits.SnapshotReplicas = 1 }

// newUnconfirmedMove returns a pair whose second node received the sandbox, but whose responses were lost before it went offline. The sandbox
// continues on the first node. With halfway, the server stopped mid-move instead, and the sandbox waits.
func newUnconfirmedMove(t *testing.T, halfway bool) *pair {
	t.Helper()
	c := servertest.NewCluster(t, unreplicated)
	p := &pair{Cluster: c, a: c.Node, b: servertest.NewNode("bbbbbb")}
	p.box = servertest.MustCreate(t, c, sandboxes.CreateRequest{Timeout: time.Hour})
	c.Join(t, p.b)
	stop := runUntil(t, c)
	p.b.FailOn("Receive", servertest.Fault{Err: servertest.ErrUnreachable, After: true})
	p.b.FailOn("Forget", servertest.Fault{Err: servertest.ErrUnreachable})
	if halfway {
		p.a.FailOn("Return", servertest.Fault{Err: servertest.ErrUnreachable})
	}
	p.drain(t, nodes.DrainRequest{})
	synctest.Wait()
	if halfway {
		servertest.Sleep(time.Second)
	}
	stop()
	p.Agents.Set(p.b.ID, nil)
	if _, err := p.Nodes.UpdateNode(t.Context(), "aaaaaa", nodes.NodeChange{Cordoned: new(false)}); err != nil {
		t.Fatal(err)
	}
	p.a.FailOn("Return", servertest.Fault{})
	if has := p.b.Has(p.box.ID); has != agentv1.State_STATE_MIGRATING {
		t.Fatalf("sandbox on the target is %s, want migrating", has)
	}
	want := agentv1.State_STATE_RUNNING
	if halfway {
		want = agentv1.State_STATE_MIGRATING
	}
	if has := p.a.Has(p.box.ID); has != want {
		t.Fatalf("sandbox on the source is %s", has)
	}
	return p
}

// heal reconnects the second node.
func (p *pair) heal(t *testing.T) {
	t.Helper()
	p.b.FailOn("Receive", servertest.Fault{})
	p.b.FailOn("Forget", servertest.Fault{})
	p.Agents.Set(p.b.ID, p.b)
	p.Join(t, p.b)
}

// restart replaces the server with a new one over the same store, and runs it.
func (p *pair) restart(t *testing.T) {
	t.Helper()
	p.Restart(t, unreplicated)
	servertest.Run(t, p.Cluster)
}

// gone asserts that no copy or record of the sandbox remains.
func (p *pair) gone(t *testing.T) {
	t.Helper()
	for _, n := range []*servertest.Node{p.a, p.b} {
		if has := n.Has(p.box.ID); has != agentv1.State_STATE_UNSPECIFIED && has != agentv1.State_STATE_DELETED {
			t.Errorf("node %s still has the sandbox in state %s", n.ID, has)
		}
	}
	if got, err := p.Sandboxes.Get(t.Context(), p.box.ID); !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("sandbox is %s, %v; want ErrNotFound", got.State, err)
	}
	if left, err := p.Records.Placement(t.Context(), p.box.ID); !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("remaining placement: %+v, %v", left, err)
	}
	if left, err := p.Records.KillIntents(t.Context()); err != nil || len(left) > 0 {
		t.Errorf("remaining kill intents: %+v, %v", left, err)
	}
}

// TestUnconfirmedCopyIsDeleted reconnects a target whose response was lost, after the sandbox continued on the source and, in most cases, was
// killed. The received copy must be deleted and never activated, whichever node reports first.
func TestUnconfirmedCopyIsDeleted(t *testing.T) {
	steps := map[string]func(*testing.T, *pair) (ended bool){
		"keeps running": func(t *testing.T, p *pair) bool {
			t.Helper()
			servertest.Run(t, p.Cluster)
			p.advanceFirst(t, 3)
			p.heal(t)
			return false
		},
		"killed": func(t *testing.T, p *pair) bool {
			t.Helper()
			servertest.Run(t, p.Cluster)
			mustKill(t, p)
			p.advanceFirst(t, 20)
			p.heal(t)
			return true
		},
		"killed, long forgotten": func(t *testing.T, p *pair) bool {
			t.Helper()
			servertest.Run(t, p.Cluster)
			mustKill(t, p)
			p.advanceFirst(t, 20)
			servertest.Sleep(3 * time.Hour)
			p.restart(t)
			p.Join(t, p.a)
			p.heal(t)
			return true
		},
		"killed, target reports first to another server": func(t *testing.T, p *pair) bool {
			t.Helper()
			mustKill(t, p)
			p.restart(t)
			p.heal(t)
			servertest.Sleep(10 * time.Second)
			p.Join(t, p.a)
			return true
		},
		"killed with no server, source reports first": func(t *testing.T, p *pair) bool {
			t.Helper()
			if _, err := p.a.Kill(t.Context(), &agentv1.KillRequest{Id: string(p.box.ID)}); err != nil {
				t.Fatal(err)
			}
			p.restart(t)
			p.Join(t, p.a)
			servertest.Sleep(10 * time.Second)
			p.heal(t)
			return true
		},
		"lost on the source": func(t *testing.T, p *pair) bool {
			t.Helper()
			p.restart(t)
			p.a = servertest.NewNode(p.a.ID)
			p.Join(t, p.a)
			p.heal(t)
			return true
		},
	}
	for name, step := range steps {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := newUnconfirmedMove(t, false)
				ended := step(t, p)
				p.advanceBoth(t, 20*time.Second)
				if p.b.Arrivals(p.box.ID) > 0 {
					t.Error("unconfirmed copy was started on the target")
				}
				if ended {
					p.gone(t)
					return
				}
				p.check(t, p.a, types.StateRunning, agentv1.State_STATE_RUNNING)
			})
		})
	}
}

// TestTargetLosesReceivedSandbox checks that a sandbox continues on the source if the target loses it before running it.
func TestTargetLosesReceivedSandbox(t *testing.T) {
	for _, restarts := range []bool{false, true} {
		t.Run(fmt.Sprintf("server restarts %t", restarts), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := newPair(t)
				p.b.FailOn("Arrive", servertest.Fault{Err: servertest.ErrUnreachable})
				p.drain(t, nodes.DrainRequest{})
				synctest.Wait()
				servertest.Sleep(2 * time.Second)
				if _, err := p.b.Forget(t.Context(), &agentv1.ForgetRequest{Id: string(p.box.ID)}); err != nil {
					t.Fatal(err)
				}
				p.b.FailOn("Arrive", servertest.Fault{})
				if _, err := p.Nodes.UpdateNode(t.Context(), "aaaaaa", nodes.NodeChange{Cordoned: new(false)}); err != nil {
					t.Fatal(err)
				}
				if restarts {
					p.restart(t)
					p.Join(t, p.a)
					p.Join(t, p.b)
				}
				p.advanceBoth(t, 30*time.Second)
				p.check(t, p.a, types.StateRunning, agentv1.State_STATE_RUNNING)
			})
		})
	}
}

// advanceFirst advances the clock while only the first node reports.
func (p *pair) advanceFirst(t *testing.T, seconds int) {
	t.Helper()
	for range seconds {
		if err := p.Report(t, p.a, false); err != nil {
			t.Fatal(err)
		}
		servertest.Sleep(time.Second)
		synctest.Wait()
	}
}

func mustKill(t *testing.T, p *pair) {
	t.Helper()
	if err := p.Sandboxes.Kill(t.Context(), p.box.ID); err != nil {
		t.Fatal(err)
	}
}

// TestServerStopsMidMove stops the server after the depart and the receive. The sandbox continues on one node, and waits if only the
// target reports.
func TestServerStopsMidMove(t *testing.T) {
	for _, first := range []string{"home", "receiver", "both"} {
		t.Run(first, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := newUnconfirmedMove(t, true)
				p.restart(t)
				switch first {
				case "home":
					p.Join(t, p.a)
					p.advanceFirst(t, 10)
					if has := p.a.Has(p.box.ID); has != agentv1.State_STATE_RUNNING {
						t.Errorf("sandbox on the source is %s, want running", has)
					}
					p.heal(t)
				case "receiver":
					p.heal(t)
					servertest.Sleep(10 * time.Second)
					if has := p.b.Has(p.box.ID); has != agentv1.State_STATE_MIGRATING {
						t.Errorf("sandbox on the target is %s before the source reported, want migrating", has)
					}
					p.heal(t)
					p.Join(t, p.a)
				default:
					p.Join(t, p.a)
					p.heal(t)
				}
				p.advanceBoth(t, 15*time.Second)
				at := p.b
				if first == "home" {
					at = p.a
				}
				p.check(t, at, types.StateRunning, agentv1.State_STATE_RUNNING)
				mustKill(t, p)
				p.advanceBoth(t, 5*time.Second)
				p.gone(t)
			})
		})
	}
}

// TestUnconfirmedCopyWithSecondTarget loses the response of one target. A second target gets the sandbox, where it is killed.
func TestUnconfirmedCopyWithSecondTarget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, unreplicated)
		p := &pair{Cluster: c, a: c.Node, b: servertest.NewNode("bbbbbb"), box: servertest.MustCreate(t, c, sandboxes.CreateRequest{Timeout: time.Hour})}
		third := servertest.NewNode("cccccc")
		c.Join(t, third)
		// Further sandboxes on the source would move concurrently, and could make the first target the busier one.
		if _, err := c.Nodes.UpdateNode(t.Context(), string(p.a.ID), nodes.NodeChange{Cordoned: new(true)}); err != nil {
			t.Fatal(err)
		}
		for range 30 { // load the third node so that it is the second choice
			servertest.MustCreate(t, c, sandboxes.CreateRequest{Timeout: time.Hour})
		}
		c.Join(t, p.b)
		servertest.Run(t, c)
		p.b.FailOn("Receive", servertest.Fault{Err: servertest.ErrUnreachable, After: true})
		p.b.FailOn("Forget", servertest.Fault{Err: servertest.ErrUnreachable})
		p.drain(t, nodes.DrainRequest{})
		synctest.Wait()
		if a, b, c := p.a.Has(p.box.ID), p.b.Has(p.box.ID), third.Has(p.box.ID); a != agentv1.State_STATE_UNSPECIFIED ||
			b != agentv1.State_STATE_MIGRATING || c != agentv1.State_STATE_RUNNING {
			t.Fatalf("states on the three nodes: %s, %s, %s", a, b, c)
		}
		p.Agents.Set(p.b.ID, nil)
		mustKill(t, p)
		servertest.Advance(t, c, 20*time.Second, p.a, third)
		p.heal(t)
		servertest.Advance(t, c, 20*time.Second, p.a, p.b, third)
		p.gone(t)
	})
}

// TestKillDuringMove kills a departed sandbox while one or both nodes are offline. Its copies are deleted when they reconnect.
func TestKillDuringMove(t *testing.T) {
	for _, back := range []string{"home first", "receiver first", "another server"} {
		t.Run(back, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := newUnconfirmedMove(t, true)
				servertest.Run(t, p.Cluster)
				p.Agents.Set(p.a.ID, nil)
				servertest.Sleep(20 * time.Second)
				mustKill(t, p)
				if _, err := p.Sandboxes.Get(t.Context(), p.box.ID); !errors.Is(err, errdefs.ErrNotFound) {
					t.Errorf("after the kill: %v", err)
				}
				switch back {
				case "home first":
					p.Join(t, p.a)
					p.advanceFirst(t, 8)
					p.heal(t)
				case "another server":
					p.restart(t)
					fallthrough
				default:
					p.heal(t)
					servertest.Sleep(8 * time.Second)
					p.heal(t)
					p.Join(t, p.a)
				}
				p.advanceBoth(t, 15*time.Second)
				p.gone(t)
			})
		})
	}
}

// TestKillDuringStuckMove kills a sandbox in an unresolved move. It disappears immediately, and its copies are deleted when possible.
func TestKillDuringStuckMove(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		p.b.FailOn("Arrive", servertest.Fault{Err: servertest.ErrUnreachable})
		p.drain(t, nodes.DrainRequest{})
		synctest.Wait()
		servertest.Sleep(2 * time.Second)
		p.Agents.Set(p.b.ID, nil)
		mustKill(t, p)
		servertest.Sleep(5 * time.Second)
		p.b.FailOn("Arrive", servertest.Fault{})
		p.Join(t, p.b)
		p.advanceBoth(t, 15*time.Second)
		p.gone(t)
	})
}
