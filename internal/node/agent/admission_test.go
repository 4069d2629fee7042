package agent

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// realCluster is the real server with real agents on the fake engine. It needs a synctest bubble.
type realCluster struct {
	*servertest.Cluster
	t     *testing.T
	nodes []*node
	peers *peerNetwork
}

// startTime is how long each start takes in a realCluster.
const startTime = 200 * time.Millisecond

type slowStarts struct{ engine.Engine }

func (e slowStarts) Start(ctx context.Context, spec engine.Spec) error {
	retry.Wait(ctx, startTime)
	return e.Engine.Start(ctx, spec)
}

// withCluster runs a test on nodes that each have room for perNode sandboxes.
func withCluster(t *testing.T, nodes, perNode int, test func(c *realCluster)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		c := &realCluster{t: t, peers: newPeerNetwork(), Cluster: servertest.NewCluster(t, func(cfg *server.Config) { cfg.Policy.MaxCreating = 1000 })}
		c.peers.granted = true
		c.Server.Cluster.Nodes.Remove(c.Node.ID)
		err := c.Templates.Records.CreateTemplate(t.Context(), types.Template{
			ID: "small0template0id000", Kind: types.TemplateBuilt, Names: []string{"small"}, Public: true, Tags: map[string]types.Tag{types.DefaultTag: {BuildID: "one"}},
			Builds: []types.Build{{ID: "one", State: types.BuildReady, ImageDigest: digestOf("one"), Resources: small(), Config: &types.ImageConfig{}}},
		})
		if err != nil {
			t.Fatal(err)
		}
		for range nodes {
			c.addNode(perNode, func(*testHost) {})
		}
		test(c)
	})
}

func (c *realCluster) addNode(room int, change func(*testHost)) *node {
	m := newTestHost(c.t)
	m.opt.Capacity = times(small(), int64(room))
	m.opt.Capacity.DiskBytes *= 10 // for checkpoints
	m.cfg.Name, m.cfg.Capacity, m.cfg.MaxStarting, m.cfg.ReportDelay = fmt.Sprint("node", len(c.nodes)), m.opt.Capacity, 4, 5*time.Millisecond
	m.engine, m.near = func(e engine.Engine) engine.Engine { return slowStarts{e} }, c.peers
	change(m)
	n := m.load()
	n.servers[0].server = c.Nodes
	c.peers.add(n)
	c.Agents.Set(n.NodeID(), n.Agent)
	if err := n.Recover(c.t.Context()); err != nil {
		c.t.Fatal(err)
	}
	n.run()
	synctest.Wait()
	c.Server.Cluster.Images.Set(n.NodeID(), digestOf("one"), true)
	c.nodes = append(c.nodes, n)
	return n
}

func smallRequest() sandboxes.CreateRequest {
	return sandboxes.CreateRequest{Template: "small", Timeout: 12 * time.Hour}
}

func (c *realCluster) create(int) error {
	_, err := c.Sandboxes.Create(c.t.Context(), smallRequest())
	return err
}

// fill creates n sandboxes.
func (c *realCluster) fill(n int) (ids []types.SandboxID) {
	for range n {
		ids = append(ids, servertest.MustCreate(c.t, c.Cluster, smallRequest()).ID)
	}
	return ids
}

// burst starts n requests, faster than a node starts sandboxes. Exactly want must succeed, and the others must be refused for lack of room.
func (c *realCluster) burst(n, want int, gap time.Duration, do func(i int) error) {
	c.t.Helper()
	var wg sync.WaitGroup
	var passed atomic.Int64
	var refusal atomic.Value
	for i := range n {
		wg.Go(func() {
			switch err := do(i); {
			case err == nil:
				passed.Add(1)
			case errors.Is(err, errdefs.ErrExhausted):
				refusal.Store(err.Error())
			default:
				c.t.Error(err)
			}
		})
		servertest.Sleep(gap)
	}
	wg.Wait()
	if int(passed.Load()) != want {
		c.t.Errorf("%d of %d requests passed, want %d; a refusal: %v", passed.Load(), n, want, refusal.Load())
	}
}

func (c *realCluster) wantRunning(want int) {
	c.t.Helper()
	got := 0
	for _, n := range c.nodes {
		got += len(n.m.guests()) - n.jour.Totals().Warm.Sandboxes
	}
	if got != want {
		c.t.Errorf("%d guests run, want %d", got, want)
	}
}

func TestBurstFillsTheCluster(t *testing.T) {
	const room = 48
	for _, tc := range []struct {
		nodes, requests int
		strategy        scheduler.Strategy
		gap             time.Duration
		keys            bool
	}{
		{1, room, scheduler.Spread, 10 * time.Millisecond, false},
		{1, 2 * room, scheduler.Spread, 5 * time.Millisecond, true},
		{3, room, scheduler.RoundRobin, 5 * time.Millisecond, false},
		{3, 2 * room, scheduler.Sticky, 0, false},
		{12, room, scheduler.Binpack, 0, true}, // more nodes than the scheduler's sample
	} {
		t.Run(fmt.Sprint(tc), func(t *testing.T) {
			withCluster(t, tc.nodes, room/tc.nodes, func(c *realCluster) {
				c.Server.Cluster.Nodes.UsePolicy(scheduler.Policy{Strategy: tc.strategy}, true)
				c.burst(tc.requests, room, tc.gap, func(i int) error {
					req := smallRequest()
					if tc.keys {
						req.IdempotencyKey = fmt.Sprint("key", i)
					}
					_, err := c.Sandboxes.Create(c.t.Context(), req)
					return err
				})
				c.wantRunning(room)
			})
		})
	}
}

// Only the server enforces the scheduler's headroom and quotas, so its count must be exact.
func TestBurstReachesTheServersLimits(t *testing.T) {
	for _, gap := range []time.Duration{0, 10 * time.Millisecond} {
		withCluster(t, 1, 50, func(c *realCluster) {
			c.Server.Cluster.Nodes.UsePolicy(scheduler.Policy{Reserved: times(small(), 10)}, true)
			c.burst(45, 40, gap, c.create)
		})
		withCluster(t, 2, 20, func(c *realCluster) {
			c.Server.Cluster.Quotas.Set("", types.Quota{Sandboxes: 39})
			c.burst(45, 39, gap, c.create)
		})
	}
}

func TestBurstEvictsWarmSandboxes(t *testing.T) {
	withCluster(t, 0, 0, func(c *realCluster) {
		c.addNode(40, func(m *testHost) { m.cfg.WarmMin, m.cfg.WarmMax = 8, 8 })
		c.fill(1)
		servertest.Sleep(5 * time.Second)
		c.burst(39, 39, 10*time.Millisecond, c.create)
		c.wantRunning(40)
	})
}

// The server does not know that these nodes refuse, and more of them exist than it samples.
func TestCreateFindsTheOnlyNodeThatAdmits(t *testing.T) {
	withCluster(t, 1, 5, func(c *realCluster) {
		c.Server.Cluster.Nodes.UsePolicy(scheduler.Policy{Sample: 1}, true)
		for range 3 {
			c.addNode(5, func(m *testHost) { m.withLevels().memory.Store(500) })
		}
		c.burst(5, 5, time.Millisecond, c.create)
	})
}

func TestKillFreesRoomAtOnce(t *testing.T) {
	withCluster(t, 1, 1, func(c *realCluster) {
		for range 3 {
			if err := c.Sandboxes.Kill(c.t.Context(), c.fill(1)[0]); err != nil {
				c.t.Fatal(err)
			}
		}
	})
}

func (c *realCluster) pauseAll(ids []types.SandboxID) (resume func(i int) error) {
	for _, id := range ids {
		servertest.MustPause(c.t, c.Cluster, id)
	}
	return func(i int) error {
		_, err := c.Sandboxes.Resume(c.t.Context(), ids[i], servertest.HourConnect())
		return err
	}
}

func TestCreatesFitBesideResumes(t *testing.T) {
	withCluster(t, 1, 40, func(c *realCluster) {
		resume := c.pauseAll(c.fill(30))
		c.burst(40, 40, 10*time.Millisecond, func(i int) error {
			if i < 30 {
				return resume(i)
			}
			return c.create(i)
		})
	})
}

func TestResumesLeaveAFullNode(t *testing.T) {
	withCluster(t, 1, 5, func(c *realCluster) {
		resume := c.pauseAll(c.fill(5))
		c.fill(5)
		c.addNode(2, func(*testHost) {})
		c.addNode(2, func(*testHost) {})
		c.burst(5, 4, 0, resume)
		c.wantRunning(9)
	})
}

func TestForksLeaveAFullNode(t *testing.T) {
	withCluster(t, 3, 4, func(c *realCluster) {
		forks, err := c.Sandboxes.Fork(c.t.Context(), c.fill(1)[0], sandboxes.ForkRequest{Count: 13, Timeout: time.Hour})
		if err != nil {
			c.t.Fatal(err)
		}
		c.burst(13, 11, 0, func(i int) error { return forks[i].Err })
		c.wantRunning(12)
		for _, n := range c.nodes {
			if left := n.saves.List(); len(left) > 0 {
				c.t.Errorf("%s still has the checkpoint %s", n.cfg.Name, left[0].ID)
			}
		}
	})
}

func TestCreatesPreferHealthyNodes(t *testing.T) {
	withCluster(t, 1, 3, func(c *realCluster) {
		impaired := c.addNode(50, func(m *testHost) {
			m.cfg.Problems = func() []*agentv1.HostProblem { return []*agentv1.HostProblem{{Check: "firewall"}} }
		})
		c.fill(4)
		if got := len(impaired.m.guests()); got != 1 {
			c.t.Errorf("the impaired node got %d sandboxes, want only the one that fits nowhere else", got)
		}
	})
}

// slowResponses is a node whose responses to creates take a while, and are lost if the caller leaves.
type slowResponses struct {
	*Agent
	delay time.Duration
}

func (n slowResponses) Create(ctx context.Context, req *agentv1.CreateRequest) (*agentv1.CreateResponse, error) {
	resp, err := n.Agent.Create(ctx, req)
	if !retry.Wait(ctx, n.delay) {
		return nil, ctx.Err()
	}
	return resp, err
}

func TestReportThatOvertakesItsResponseCountsOnce(t *testing.T) {
	withCluster(t, 1, 2, func(c *realCluster) {
		c.Server.Cluster.Quotas.Set("", types.Quota{Sandboxes: 2})
		c.Agents.Set(c.nodes[0].NodeID(), slowResponses{c.nodes[0].Agent, 4 * time.Second})
		c.burst(2, 2, time.Second, c.create)
	})
}

func TestAbandonedCreateLeavesNothing(t *testing.T) {
	for _, after := range []time.Duration{startTime / 2, startTime + time.Second/2} {
		withCluster(t, 1, 40, func(c *realCluster) {
			c.Server.Cluster.Quotas.Set("", types.Quota{Sandboxes: 40})
			c.Agents.Set(c.nodes[0].NodeID(), slowResponses{c.nodes[0].Agent, time.Second})
			ctx, leave := context.WithCancel(c.t.Context())
			var wg sync.WaitGroup
			for range 40 {
				wg.Go(func() { _, _ = c.Sandboxes.Create(ctx, smallRequest()) })
			}
			servertest.Sleep(after)
			leave()
			servertest.Sleep(time.Second + startTime/2) // too short to start the queued ones
			c.wantRunning(0)
			wg.Wait()
			c.burst(40, 40, 0, c.create)
		})
	}
}
