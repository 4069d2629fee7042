package projects_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/projects"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// limit sets the sandbox quota of the default project.
func limit(t *testing.T, c *servertest.Cluster, n int64) {
	t.Helper()
	if _, err := c.Projects.SetQuota(t.Context(), "default", projects.QuotaChange{Sandboxes: &n}); err != nil {
		t.Fatal(err)
	}
}

func overQuota(err error) bool {
	return errors.Is(err, errdefs.ErrExhausted) && errdefs.CodeOf(err) == errdefs.CodeQuota
}

// TestQuota tries every operation that starts a sandbox, with and without free quota.
func TestQuota(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	limit(t, c, 2)
	first := servertest.MustCreate(t, c, sandboxes.CreateRequest{Timeout: time.Minute, AutoResume: true})
	snapshot := servertest.MustSnapshot(t, c, first.ID, "")
	servertest.MustPause(t, c, first.ID)
	second := servertest.MustCreate(t, c, servertest.MinuteRequest())
	ways := map[string]func() error{
		"create": func() error { _, err := c.Sandboxes.Create(t.Context(), servertest.MinuteRequest()); return err },
		"create with a key": func() error {
			_, err := c.Sandboxes.Create(t.Context(), sandboxes.CreateRequest{Timeout: time.Minute, IdempotencyKey: "k"})
			return err
		},
		"fork": func() error {
			forks, err := c.Sandboxes.Fork(t.Context(), second.ID, sandboxes.ForkRequest{Count: 1, Timeout: time.Minute})
			if err != nil {
				t.Fatal(err)
			}
			return forks[0].Err
		},
		"connect": func() error {
			_, _, err := c.Sandboxes.Connect(t.Context(), first.ID, servertest.HourConnect())
			return err
		},
		"resume": func() error {
			_, err := c.Sandboxes.Resume(t.Context(), first.ID, servertest.HourConnect())
			return err
		},
		"wake":     func() error { _, err := c.Sandboxes.Wake(t.Context(), first.ID); return err },
		"rollback": func() error { _, err := c.Sandboxes.Rollback(t.Context(), first.ID, snapshot.ID()); return err },
	}
	third := servertest.MustCreate(t, c, servertest.MinuteRequest())
	for name, way := range ways {
		if err := way(); !overQuota(err) {
			t.Errorf("%s with a full quota: %v", name, err)
		}
	}
	if _, _, err := c.Sandboxes.Connect(t.Context(), second.ID, servertest.HourConnect()); err != nil {
		t.Errorf("Connect to a running sandbox: %v", err)
	}
	if err := c.Sandboxes.Kill(t.Context(), third.ID); err != nil {
		t.Fatal(err)
	}
	for name, way := range ways {
		limit(t, c, int64(c.Cluster.Index.States(types.Scope{})[types.StateRunning])+1)
		if err := way(); err != nil {
			t.Errorf("%s with one free slot: %v", name, err)
		}
		if box, _ := c.Cluster.Index.Get(first.ID); box.State == types.StateRunning {
			servertest.MustPause(t, c, first.ID)
		}
	}
}

// TestQuotaAfterRestart checks that a restarted server waits for all nodes to report before it checks a quota.
func TestQuotaAfterRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, servertest.DefaultLimits)
		limit(t, c, 1)
		servertest.MustCreate(t, c, servertest.MinuteRequest())
		other := servertest.NewNode("bbbbbb")
		c.Join(t, other)
		c.Restart(t, servertest.DefaultLimits)
		c.Join(t, other)
		refused := make(chan error, 1)
		go func() {
			_, err := c.Sandboxes.Create(t.Context(), servertest.MinuteRequest())
			refused <- err
		}()
		servertest.Sleep(time.Second)
		c.Join(t, c.Node)
		if err := <-refused; !overQuota(err) {
			t.Errorf("second sandbox with a quota of one: %v", err)
		}
	})
}

// slow is a node whose create responses arrive after its reports.
type slow struct{ *servertest.Node }

func (s slow) Create(ctx context.Context, req *agentv1.CreateRequest) (*agentv1.CreateResponse, error) {
	resp, err := s.Node.Create(ctx, req)
	servertest.Sleep(20 * time.Millisecond)
	return resp, err
}

// quotaWorld is a cluster of two nodes with a quota, for random operations.
type quotaWorld struct {
	*servertest.Cluster
	random  *rand.Rand
	nodes   []*servertest.Node
	telling sync.Mutex
	lost    *servertest.Node
	limit   int64
	// beyond is set while usage exceeds the quota because a node returned.
	beyond bool
}

// TestQuotaUnderRandomOperations runs random concurrent operations. No create, fork, resume or move may exceed the quota, or be rejected within it.
func TestQuotaUnderRandomOperations(t *testing.T) {
	for seed := range uint64(12) {
		synctest.Test(t, func(t *testing.T) {
			w := &quotaWorld{Cluster: servertest.NewCluster(t, func(cfg *server.Config) {
				servertest.DefaultLimits(cfg)
				cfg.Limits.SnapshotReplicas = 1
			}), random: rand.New(rand.NewPCG(seed, 7)), limit: 8}
			w.nodes = []*servertest.Node{w.Node, servertest.NewNode("bbbbbb")}
			w.Join(t, w.nodes[1])
			servertest.Run(t, w.Cluster)
			limit(t, w.Cluster, w.limit)
			for step := range 60 {
				what := w.step(t)
				w.reportAll(t)
				synctest.Wait()
				n := w.runningNow()
				w.beyond = w.beyond && n > w.limit
				if _, use := w.Cluster.Cluster.Quotas.Of(""); use.Sandboxes != n || n > w.limit && !w.beyond {
					t.Fatalf("seed %d, step %d, %s: %d running, %d counted, limit %d", seed, step, what, n, use.Sandboxes, w.limit)
				}
			}
		})
	}
}

// runningNow counts the running sandboxes on reachable nodes.
func (w *quotaWorld) runningNow() int64 {
	n := int64(0)
	for _, node := range w.nodes {
		if node == w.lost {
			continue
		}
		for _, change := range node.Current() {
			if node.Has(types.SandboxID(change.GetSandbox().GetId())) == agentv1.State_STATE_RUNNING {
				n++
			}
		}
	}
	return n
}

func (w *quotaWorld) reportAll(t *testing.T) {
	t.Helper()
	w.telling.Lock()
	defer w.telling.Unlock()
	for _, n := range w.nodes {
		if n != w.lost {
			if err := w.Report(t, n, false); err != nil {
				t.Error(err)
			}
		}
	}
}

// some returns a few sandboxes in a state, on reachable nodes.
func (w *quotaWorld) some(state types.SandboxState, most int) []types.SandboxID {
	var out []types.SandboxID
	for _, n := range w.nodes {
		for _, change := range n.Current() {
			box, _ := w.Cluster.Cluster.Index.Get(types.SandboxID(change.GetSandbox().GetId()))
			if n != w.lost && box.State == state && box.NodeID == n.ID {
				out = append(out, box.ID)
			}
		}
	}
	w.random.Shuffle(len(out), func(i, j int) { out[i], out[j] = out[j], out[i] })
	return out[:min(len(out), most)]
}

// runConcurrently runs an operation concurrently and counts the successes. Errors other than quota errors fail the test.
func runConcurrently(t *testing.T, n int, do func(i int) error) int64 {
	t.Helper()
	var all sync.WaitGroup
	errs := make([]error, n)
	for i := range n {
		all.Go(func() { errs[i] = do(i) })
	}
	all.Wait()
	made := int64(0)
	for _, err := range errs {
		if err == nil {
			made++
		} else if !overQuota(err) {
			t.Errorf("got %v, want success or a quota error", err)
		}
	}
	return made
}

// step runs one random operation and describes it.
func (w *quotaWorld) step(t *testing.T) string {
	t.Helper()
	room := max(0, w.limit-w.runningNow())
	full := func(what string, asked int, made int64) string {
		if want := min(room, int64(asked)); made != want {
			t.Errorf("%s: %d of %d succeeded; want %d", what, made, asked, want)
		}
		return what
	}
	switch w.random.IntN(8) {
	case 0, 1:
		asked := 1 + w.random.IntN(30)
		for _, n := range w.nodes {
			if n != w.lost {
				w.Agents.Set(n.ID, slow{n})
				defer w.Agents.Set(n.ID, n)
			}
		}
		return full("creates", asked, runConcurrently(t, asked, func(i int) error {
			servertest.Sleep(time.Duration(i) * time.Millisecond)
			if i%5 == 0 {
				w.reportAll(t)
			}
			_, err := w.Sandboxes.Create(t.Context(), sandboxes.CreateRequest{Timeout: 23 * time.Hour})
			return err
		}))
	case 2:
		for _, id := range w.some(types.StateRunning, 4) {
			if err := w.Sandboxes.Kill(t.Context(), id); err != nil {
				t.Error(err)
			}
		}
		return "kills"
	case 3:
		for _, id := range w.some(types.StateRunning, 6) {
			servertest.MustPause(t, w.Cluster, id)
		}
		return "pauses"
	case 4:
		ids := w.some(types.StatePaused, 20)
		return full("resumes", len(ids), runConcurrently(t, len(ids), func(i int) error {
			_, _, err := w.Sandboxes.Connect(t.Context(), ids[i], sandboxes.ConnectRequest{Timeout: 23 * time.Hour})
			return err
		}))
	case 5:
		if ids := w.some(types.StateRunning, 1); len(ids) > 0 {
			forks, err := w.Sandboxes.Fork(t.Context(), ids[0], sandboxes.ForkRequest{Count: 10, Timeout: 23 * time.Hour})
			if err != nil {
				t.Fatal(err)
			}
			return full("forks", 10, runConcurrently(t, 10, func(i int) error { return forks[i].Err }))
		}
	case 6:
		for _, id := range w.some(types.StateRunning, 2) {
			if _, err := w.Migration.Move(t.Context(), id); err != nil && w.lost == nil {
				t.Errorf("move: %v", err)
			}
		}
		return "moves"
	case 7:
		w.toggleNodeLoss(t)
		return "a node"
	}
	return "nothing"
}

// toggleNodeLoss disconnects a node until its sandboxes are lost, or reconnects it.
func (w *quotaWorld) toggleNodeLoss(t *testing.T) {
	t.Helper()
	if w.lost == nil {
		w.lost = w.nodes[w.random.IntN(2)]
		other := w.nodes[0]
		if other == w.lost {
			other = w.nodes[1]
		}
		servertest.Disconnect(t, w.Cluster, w.lost, 17*time.Second, other)
		return
	}
	w.Agents.Set(w.lost.ID, w.lost)
	w.lost, w.beyond = nil, true
}

// TestAbandonedCreate checks that quota is released if the caller cancels before a node is called.
func TestAbandonedCreate(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	limit(t, c, 1)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	c.Agents.Set(c.Node.ID, nil)
	if _, err := c.Sandboxes.Create(ctx, servertest.MinuteRequest()); err == nil {
		t.Error("Create succeeded without a node")
	}
	c.Agents.Set(c.Node.ID, c.Node)
	servertest.MustCreate(t, c, servertest.MinuteRequest())
}

// TestUsageIsStored checks that usage is stored after a change and every minute, and that failed writes are retried.
func TestUsageIsStored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, nil)
		servertest.Run(t, c)
		servertest.Sleep(time.Until(time.Now().Truncate(time.Minute).Add(time.Minute + time.Second)))
		servertest.MustCreate(t, c, sandboxes.CreateRequest{Timeout: time.Hour})
		c.History.Fail(servertest.ErrInternal)
		servertest.Sleep(time.Minute)
		c.History.Fail(nil)
		servertest.Sleep(time.Minute)
		all, err := c.Projects.Usage(t.Context(), types.UsageStep, time.Time{}, time.Time{})
		sum := types.Usage{}
		for _, u := range all {
			sum.Sandboxes, sum.CPU, sum.Made = sum.Sandboxes+u.Sandboxes, sum.CPU+u.CPU, sum.Made+u.Made
		}
		if err != nil || len(all) != 3 || sum.Sandboxes != 119 || sum.CPU != 238 || sum.Made != 1 {
			t.Errorf("%+v, %v; want 119 s of a 2-CPU sandbox, in three entries", all, err)
		}
	})
}

// TestUsageSurvivesACrash checks that the next server counts the time since the last write, and that only once.
func TestUsageSurvivesACrash(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := &crashingUsage{}
		c := servertest.NewCluster(t, func(cfg *server.Config) { store.UsageRecords, cfg.Usage = cfg.Usage, store })
		ctx, stop := context.WithCancel(t.Context())
		go c.Projects.Run(ctx)
		servertest.Sleep(time.Until(time.Now().Truncate(time.Minute).Add(time.Minute + time.Second)))
		servertest.MustCreate(t, c, sandboxes.CreateRequest{Timeout: time.Hour})
		short := servertest.MustCreate(t, c, sandboxes.CreateRequest{Timeout: time.Hour})
		servertest.Sleep(10 * time.Second)
		if err := c.Sandboxes.Kill(ctx, short.ID); err != nil {
			t.Fatal(err)
		}
		servertest.Sleep(30 * time.Second)
		store.crashed.Store(true)
		stop()
		servertest.Sleep(3 * time.Second)

		c.Restart(t, nil)
		servertest.Run(t, c)
		servertest.Sleep(2 * time.Second)
		c.Join(t, c.Node)
		servertest.Sleep(75 * time.Second) // a second past the write at the full minute
		all, err := c.Projects.Usage(t.Context(), types.UsageStep, time.Time{}, time.Time{})
		sum := types.Usage{}
		for _, u := range all {
			sum.Sandboxes, sum.CPU, sum.Made = sum.Sandboxes+u.Sandboxes, sum.CPU+u.CPU, sum.Made+u.Made
		}
		if err != nil || sum.Sandboxes != 129 || sum.CPU != 258 || sum.Made != 2 {
			t.Errorf("%+v, %v; want 119 s and 10 s of two 2-CPU sandboxes", sum, err)
		}
	})
}

// crashingUsage rejects the final write, which a crashed server does not make.
type crashingUsage struct {
	projects.UsageRecords

	crashed atomic.Bool
}

func (u *crashingUsage) AddUsage(ctx context.Context, b types.UsageBatch) error {
	if u.crashed.Load() {
		return servertest.ErrInternal
	}
	return u.UsageRecords.AddUsage(ctx, b)
}
