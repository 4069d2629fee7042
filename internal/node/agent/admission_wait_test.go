package agent

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

func waitingRequest(wait string) sandboxes.CreateRequest {
	req := smallRequest()
	req.Metadata = map[string]string{types.KeyCreateWait: wait}
	return req
}

// trial creates a sandbox, uses it for a second and kills it.
func (c *realCluster) trial(ctx context.Context, req sandboxes.CreateRequest, started func()) error {
	box, err := c.Sandboxes.Create(ctx, req)
	if err != nil {
		return err
	}
	started()
	servertest.Sleep(time.Second)
	return c.Sandboxes.Kill(ctx, box.ID)
}

func (c *realCluster) status() sandboxes.Status {
	synctest.Wait()
	st, err := c.Sandboxes.Status(c.t.Context())
	if err != nil {
		c.t.Fatal(err)
	}
	return st
}

func TestWaitingCreatesAllPass(t *testing.T) {
	for name, quota := range map[string]types.Quota{"capacity": {}, "quota": {Sandboxes: 7}, "rate": {CreatesPerMinute: 30}} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 2, 5, func(c *realCluster) {
				c.Server.Cluster.Quotas.Set("", quota)
				if err := c.Server.Cluster.Defaults.Set(c.t.Context(), "", types.SandboxDefaults{CreateWait: "10m"}); err != nil {
					c.t.Fatal(err)
				}
				var running atomic.Int64 // the quota briefly counts both a new sandbox and its reservation
				c.burst(100, 100, 0, func(i int) error {
					req := smallRequest()
					if i%2 == 0 {
						req.IdempotencyKey, req.Caller = fmt.Sprint("key", i), "me"
					}
					return c.trial(c.t.Context(), req, func() {
						defer running.Add(-1)
						if n := running.Add(1); quota.Sandboxes > 0 && n > quota.Sandboxes {
							c.t.Errorf("%d sandboxes exceed the quota", n)
						}
						servertest.Sleep(time.Second)
					})
				})
				if _, used := c.Server.Cluster.Quotas.Of(""); used.Sandboxes != 0 || c.Server.Cluster.Nodes.Explain(scheduler.Request{Resources: small()}, time.Now()).Fits != 10 {
					c.t.Errorf("reservations remain; the quota counts %d sandboxes", used.Sandboxes)
				}
			})
		})
	}
}

// The node needs longer for this burst than one create may take.
func TestWaitingCreatesOutlastTheCreateDeadline(t *testing.T) {
	withCluster(t, 0, 0, func(c *realCluster) {
		c.addNode(320, func(m *testHost) { m.cfg.MaxStarting = 1 })
		if err := c.Server.Cluster.Defaults.Set(c.t.Context(), "", types.SandboxDefaults{CreateWait: "10m"}); err != nil {
			c.t.Fatal(err)
		}
		c.burst(320, 320, 0, c.create)
	})
}

func TestWaitingIsOrderedAndFair(t *testing.T) {
	withCluster(t, 1, 1, func(c *realCluster) {
		first := c.fill(1)[0]
		started := make(chan string, 6)
		var wg sync.WaitGroup
		for _, name := range []string{"a1", "a2", "a3", "a4", "b1", "b2"} {
			wg.Go(func() {
				if err := c.trial(types.InProject(c.t.Context(), types.Project(name[:1])), waitingRequest("1m"), func() { started <- name }); err != nil {
					c.t.Error(err)
				}
			})
			servertest.Sleep(time.Second)
		}
		if got := c.status().Waiting; got.ForCapacity != 6 || got.Longest != 6*time.Second || got.Size != times(small(), 6) {
			c.t.Errorf("waiting: %+v", got)
		}
		if err := c.Sandboxes.Kill(c.t.Context(), first); err != nil {
			c.t.Fatal(err)
		}
		wg.Wait()
		close(started)
		var order []string
		for name := range started {
			order = append(order, name)
		}
		if got, want := strings.Join(order, " "), "a1 b1 a2 b2 a3 a4"; got != want {
			c.t.Errorf("order %s, want %s", got, want)
		}
	})
}

func TestWaitEnds(t *testing.T) {
	const after = 10 * time.Second
	for name, tc := range map[string]struct {
		event func(c *realCluster, leave func())
		took  time.Duration
		want  error
	}{
		"the time is up":    {func(*realCluster, func()) {}, time.Minute, errdefs.ErrExhausted},
		"the client leaves": {func(_ *realCluster, leave func()) { leave() }, after, context.Canceled},
		"the server stops":  {func(c *realCluster, _ func()) { c.Server.Cluster.Queue.Close() }, after, errdefs.ErrUnavailable},
		"a node joins":      {func(c *realCluster, _ func()) { c.addNode(1, func(*testHost) {}) }, after, nil},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 1, 1, func(c *realCluster) {
				c.fill(1)
				ctx, leave := context.WithCancel(c.t.Context())
				defer leave()
				began, result := time.Now(), make(chan error)
				go func() { _, err := c.Sandboxes.Create(ctx, waitingRequest("60")); result <- err }()
				servertest.Sleep(after)
				tc.event(c, leave)
				if err, took := <-result, time.Since(began); !errors.Is(err, tc.want) || took.Truncate(2*time.Second) != tc.took {
					c.t.Errorf("%v after %v, want %v after %v", err, took, tc.want, tc.took)
				}
				if got := c.status().Waiting; got.ForCapacity != 0 {
					c.t.Errorf("still waiting: %+v", got)
				}
			})
		})
	}
}

func TestCreatesThatDoNotWait(t *testing.T) {
	withCluster(t, 1, 1, func(c *realCluster) {
		if err := c.Server.Cluster.Defaults.Set(c.t.Context(), "", types.SandboxDefaults{CreateWait: "10m"}); err != nil {
			c.t.Fatal(err)
		}
		c.Server.Cluster.Quotas.Set("", types.Quota{DiskBytes: 3 * small().DiskBytes})
		repeated, tooLarge, overQuota := smallRequest(), smallRequest(), smallRequest()
		repeated.IdempotencyKey, repeated.Caller = "key", "me"
		tooLarge.Resources.MemoryBytes, overQuota.Resources.DiskBytes = 2*small().MemoryBytes, 4*small().DiskBytes
		servertest.MustCreate(c.t, c.Cluster, repeated)
		began := time.Now()
		for i, tc := range []struct {
			req  sandboxes.CreateRequest
			want error
		}{
			{repeated, nil},
			{tooLarge, errdefs.ErrInvalid},
			{overQuota, errdefs.ErrExhausted},
			{waitingRequest("off"), errdefs.ErrExhausted},
			{waitingRequest("2h"), errdefs.ErrInvalid},
		} {
			if _, err := c.Sandboxes.Create(c.t.Context(), tc.req); !errors.Is(err, tc.want) || time.Since(began) > 0 {
				c.t.Errorf("request %d: %v after %v, want %v at once", i, err, time.Since(began), tc.want)
			}
		}
	})
}

func TestWaitForOtherNodesBlocksNobody(t *testing.T) {
	withCluster(t, 1, 1, func(c *realCluster) {
		began := time.Now()
		c.burst(2, 1, time.Second, func(i int) error {
			req := waitingRequest("1m")
			if i == 0 {
				req.Metadata[cluster.KeyNodeSelector] = "gpu"
			}
			return c.trial(c.t.Context(), req, func() {
				if took := time.Since(began); took > 2*time.Second {
					c.t.Errorf("started after %v", took)
				}
			})
		})
	})
}

func TestWaitContinuesAfterTheNodeRefuses(t *testing.T) {
	withCluster(t, 0, 0, func(c *realCluster) {
		if err := c.Server.Cluster.Defaults.Set(c.t.Context(), "", types.SandboxDefaults{CreateWait: "1m"}); err != nil {
			c.t.Fatal(err)
		}
		c.addNode(3, func(m *testHost) {
			l := m.withLevels()
			l.memory.Store(500)
			time.AfterFunc(10*time.Second, func() { l.memory.Store(2000) })
		})
		c.burst(3, 3, 0, c.create)
	})
}

func TestRefusalAndStatusNameTheLimit(t *testing.T) {
	withCluster(t, 0, 0, func(c *realCluster) {
		c.addNode(100, func(m *testHost) { m.opt.MaxSandboxes = 3 })
		c.fill(1)
		if got := c.status().Room; got.Sandboxes != 2 || got.LimitedBy != "max-sandboxes" {
			c.t.Errorf("room: %+v", got)
		}
		c.fill(2)
		if text := fmt.Sprint(c.create(0)); !strings.Contains(text, "setting max-sandboxes") || !strings.Contains(text, "create-wait") {
			c.t.Errorf("refusal: %s", text)
		}
	})
}

func TestClaimForAVMEvictsWarmSandboxes(t *testing.T) {
	withCluster(t, 0, 0, func(c *realCluster) {
		n := c.addNode(10, func(m *testHost) { m.cfg.WarmMin, m.cfg.WarmMax = 4, 4 })
		c.fill(1)
		n.eventually("a full pool", func() bool { return n.jour.Totals().Warm.Sandboxes == 4 })
		c.burst(4, 3, 0, func(int) error { return n.Allocate(c.t.Context(), "a VM", times(small(), 3)) })
	})
}

func TestFullNodeMakesRequestsWait(t *testing.T) {
	t.Parallel()
	withRoom(t, 1, 2, func(w *world) {
		paused := w.start()
		w.check(w.pause(paused))
		source := w.start()
		for name, request := range map[string]func() error{
			"create": func() error { return w.create(0) },
			"fork":   func() error { return w.fork(source) },
			"resume": func() error { return w.resume(paused) },
		} {
			other, began := w.fill(1)[0], time.Now()
			if err := request(); !errors.Is(err, errdefs.ErrExhausted) || time.Since(began).Round(5*time.Second) != 30*time.Second {
				w.t.Errorf("%s on a node that stays full: %v after %v", name, err, time.Since(began))
			}
			w.requests.Go(func() {
				servertest.Sleep(20 * time.Second)
				_ = w.Sandboxes.Kill(w.t.Context(), other)
			})
			w.check(request())
			for _, e := range w.Server.Cluster.Index.Entries() {
				switch id := e.Sandbox.ID; {
				case e.Sandbox.State != types.StateRunning, id == source:
				case id == paused:
					w.check(w.pause(id))
				default:
					w.check(w.Sandboxes.Kill(w.t.Context(), id))
				}
			}
			w.pass(time.Second)
		}
	})
}

func TestRefusalsThatDoNotWait(t *testing.T) {
	withCluster(t, 1, 2, func(c *realCluster) {
		refuse := func(why string, req sandboxes.CreateRequest) {
			began := time.Now()
			if _, err := c.Sandboxes.Create(c.t.Context(), req); !errors.Is(err, errdefs.ErrExhausted) || time.Since(began) > time.Second {
				c.t.Errorf("%s: %v after %v", why, err, time.Since(began))
			}
		}
		c.fill(1)
		c.Server.Cluster.Quotas.Set("", types.Quota{Sandboxes: 1})
		refuse("a full quota", smallRequest())
		c.Server.Cluster.Quotas.Set("", types.Quota{})
		c.fill(1)
		refuse("off", waitingRequest("off"))
		elsewhere := smallRequest()
		elsewhere.Metadata = map[string]string{cluster.KeyNodeSelector: "typo"}
		refuse("no suitable node", elsewhere)
	})
}
