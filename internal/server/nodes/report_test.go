package nodes_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	nodev1 "github.com/cloister-dev/cloister/internal/rpc/gen/node/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

func TestSilentNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, servertest.DefaultLimits)
		servertest.Run(t, c)
		states := []struct {
			after time.Duration
			want  types.NodeState
		}{{5 * time.Second, types.NodeReady}, {3 * time.Second, types.NodeSuspect}, {9 * time.Second, types.NodeDown}}
		for _, s := range states {
			servertest.Sleep(s.after)
			n, err := c.Nodes.GetNode(t.Context(), "node-aaaaaa")
			if err != nil || n.State != s.want {
				t.Errorf("after %v: %s, %v; want %s", s.after, n.State, err, s.want)
			}
		}
		if _, err := c.Sandboxes.Create(t.Context(), servertest.MinuteRequest()); !errors.Is(err, errdefs.ErrExhausted) {
			t.Errorf("a node that is down got a sandbox: %v", err)
		}
		if err := c.Report(t, c.Node, false); err != nil {
			t.Fatal(err)
		}
		servertest.MustCreate(t, c, servertest.MinuteRequest())
	})
}

func TestRestartFindsSandboxes(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	kept, forgotten := servertest.MustCreate(t, c, servertest.MinuteRequest()), servertest.MustCreate(t, c, servertest.MinuteRequest())
	c.Restart(t, nil)
	if _, err := c.Sandboxes.Get(t.Context(), kept.ID); err != nil {
		t.Errorf("Get before the report, which queries the node: %v", err)
	}
	if _, err := c.Sandboxes.Get(t.Context(), forgotten.ID); err != nil {
		t.Error(err)
	}
	c.Node.Lose(forgotten.ID)
	c.Join(t, c.Node)
	if got, err := c.Sandboxes.Get(t.Context(), kept.ID); err != nil || got.State != types.StateRunning {
		t.Errorf("%+v, %v", got, err)
	}
	got, err := c.Sandboxes.Get(t.Context(), forgotten.ID)
	if err != nil || got.State != types.StateLost || got.Reason == "" {
		t.Errorf("%+v, %v", got, err)
	}
	events, err := c.Cluster.Events(t.Context(), cluster.EventQuery{SandboxID: forgotten.ID, Type: "lost"})
	if err != nil || len(events) != 1 {
		t.Errorf("%d events, %v", len(events), err)
	}
	// A sandbox that the node reports again is live again.
	if list, err := c.Sandboxes.List(t.Context(), sandboxes.ListQuery{States: []types.SandboxState{types.StateRunning}}); err != nil || len(list.Sandboxes) != 1 {
		t.Errorf("%d running, %v", len(list.Sandboxes), err)
	}
}

// TestStandaloneNodeDropsMissingSandboxes checks that a standalone control plane does not mark as lost the sandboxes that ended or moved
// without its knowledge.
func TestStandaloneNodeDropsMissingSandboxes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, again := range []func(*servertest.Cluster){
			func(c *servertest.Cluster) { c.Join(t, c.Node) },
			func(c *servertest.Cluster) { // under the same registration
				servertest.Sleep(20 * time.Second)
				if err := c.Report(t, c.Node, true); err != nil {
					t.Fatal(err)
				}
			},
		} {
			checkDropsMissing(t, again)
		}
	})
}

func checkDropsMissing(t *testing.T, again func(*servertest.Cluster)) {
	t.Helper()
	c := servertest.NewCluster(t, func(cfg *server.Config) { cfg.Limits.Standalone = true })
	kept, gone := servertest.MustCreate(t, c, servertest.MinuteRequest()), servertest.MustCreate(t, c, servertest.MinuteRequest())
	c.Join(t, c.Node)
	c.Node.Lose(gone.ID)
	again(c)
	if got, err := c.Sandboxes.Get(t.Context(), kept.ID); err != nil || got.State != types.StateRunning {
		t.Errorf("%+v, %v", got, err)
	}
	if got, err := c.Sandboxes.Get(t.Context(), gone.ID); !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("%+v, %v; want it not found", got, err)
	}
}

// TestStandaloneNodeDropsNewSandbox drops a just-created sandbox, which the standalone control plane learns only from its absence in a report.
func TestStandaloneNodeDropsNewSandbox(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, func(cfg *server.Config) { cfg.Limits.Standalone = true })
		servertest.Run(t, c)
		kept, gone := servertest.MustCreate(t, c, servertest.MinuteRequest()), servertest.MustCreate(t, c, servertest.MinuteRequest())
		c.Node.Lose(gone.ID)
		if err := c.Report(t, c.Node, true); err != nil {
			t.Fatal(err)
		}
		servertest.Sleep(3 * time.Second)
		synctest.Wait()
		if s := servertest.StateOf(t, c, kept.ID); s != types.StateRunning {
			t.Errorf("reported sandbox is %s, want running", s)
		}
		if got, err := c.Sandboxes.Get(t.Context(), gone.ID); !errors.Is(err, errdefs.ErrNotFound) {
			t.Errorf("%+v, %v; want it not found", got, err)
		}
	})
}

func TestFullReportKeepsNewerSandbox(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	box := servertest.MustCreate(t, c, servertest.MinuteRequest())
	// A full report under the current registration that predates the create.
	c.Node.Lose(box.ID)
	if err := c.Report(t, c.Node, true); err != nil {
		t.Fatal(err)
	}
	if got, _ := c.Sandboxes.Get(t.Context(), box.ID); got.State != types.StateRunning {
		t.Errorf("sandbox is %s, want running", got.State)
	}
}

func TestReports(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	_, err := c.Nodes.Report(t.Context(), &nodev1.ReportRequest{NodeId: "aaaaaa", Epoch: 5})
	if connect.CodeOf(wire.ToConnectError(err)) != connect.CodeFailedPrecondition {
		t.Errorf("another epoch: %v", err)
	}
	_, err = c.Nodes.Report(t.Context(), &nodev1.ReportRequest{NodeId: "zzzzzz", Epoch: 5})
	if connect.CodeOf(wire.ToConnectError(err)) != connect.CodeFailedPrecondition {
		t.Errorf("unknown node: %v", err)
	}
	_, err = c.Nodes.Register(t.Context(), &nodev1.RegisterRequest{NodeId: "../x"})
	if connect.CodeOf(wire.ToConnectError(err)) != connect.CodeInvalidArgument {
		t.Errorf("bad id: %v", err)
	}
	servertest.MustCreate(t, c, servertest.MinuteRequest())
	c.History.Fail(errors.New("disk full"))
	if err := c.Report(t, c.Node, false); connect.CodeOf(wire.ToConnectError(err)) != connect.CodeUnavailable {
		t.Errorf("report whose events cannot be stored: %v", err)
	}
	c.History.Fail(nil)
	for range 2 { // a duplicate report is harmless
		if err := c.Report(t, c.Node, true); err != nil {
			t.Fatal(err)
		}
	}
	events, err := c.Cluster.Events(t.Context(), cluster.EventQuery{Type: "started"})
	if err != nil || len(events) != 1 {
		t.Errorf("%d events, %v", len(events), err)
	}
}
