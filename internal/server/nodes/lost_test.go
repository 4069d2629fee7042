package nodes_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	nodev1 "github.com/cloister-dev/cloister/internal/rpc/gen/node/v1"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// lossCluster is a cluster with one sandbox. Each restart is a new leader that has no copy of the index.
type lossCluster struct {
	*leasedCluster
	t  *testing.T
	id types.SandboxID
}

func newLossCluster(t *testing.T) *lossCluster {
	t.Helper()
	c := newLeasedCluster(t)
	base := c.configure
	c.configure = func(cfg *server.Config) { base(cfg); cfg.Replicated = true }
	c.restart(t)
	c.Join(t, c.Node)
	return &lossCluster{c, t, servertest.MustCreate(t, c.Cluster, sandboxes.CreateRequest{Timeout: time.Hour, Metadata: map[string]string{"job": "7"}}).ID}
}

func (c *lossCluster) nodeGoesDown() { servertest.Disconnect(c.t, c.Cluster, c.Node, 16*time.Second) }

func (c *lossCluster) nodeLosesItsDisk() {
	c.Node.Lose(c.id)
	c.Join(c.t, c.Node)
}

// nodeReportsTheLoss is a reboot, after which the node deletes the acknowledged record.
func (c *lossCluster) nodeReportsTheLoss() {
	box := c.Node.Sandbox(c.id)
	box.State, box.Generation, box.EndedAt = agentv1.State_STATE_LOST, box.GetGeneration()+1, box.GetStartedAt()
	c.check(c.ReportChanges(c.t, c.Node, []*nodev1.Change{{Sequence: 9, Type: "lost", Sandbox: box}}))
	c.Node.Lose(c.id)
}

func (c *lossCluster) check(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

func (c *lossCluster) wantRecords(want int) {
	c.t.Helper()
	all, err := c.Records.Documents("lost-sandboxes").List(c.t.Context())
	if err != nil || len(all) != want {
		c.t.Errorf("%d records of lost sandboxes, %v; want %d", len(all), err, want)
	}
}

func losses() map[string]func(*lossCluster) {
	return map[string]func(*lossCluster){
		"node down":           (*lossCluster).nodeGoesDown,
		"node with no disk":   (*lossCluster).nodeLosesItsDisk,
		"reported by node":    (*lossCluster).nodeReportsTheLoss,
		"down, then no disk":  func(c *lossCluster) { c.nodeGoesDown(); c.nodeLosesItsDisk() },
		"leader changes next": func(c *lossCluster) { c.nodeGoesDown(); c.restart(c.t); c.nodeLosesItsDisk() },
	}
}

func TestLostSandboxSurvivesTheLeader(t *testing.T) {
	for name, lose := range losses() {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newLossCluster(t)
				lose(c)
				before, _ := c.Server.Cluster.Index.Get(c.id)
				for range 2 {
					c.restart(t)
					got, err := c.Sandboxes.Get(t.Context(), c.id)
					if err != nil || got.State != types.StateLost || got.Reason != before.Reason || !got.EndedAt.Equal(before.EndedAt) || got.Metadata["job"] != "7" {
						t.Fatalf("the next leader has %+v, %v; want %+v", got, err, before)
					}
					servertest.Advance(t, c.Cluster, 3*time.Second)
				}
			})
		})
	}
}

func TestKilledLostSandboxDoesNotReturn(t *testing.T) {
	for name, lose := range losses() {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newLossCluster(t)
				lose(c)
				c.check(c.Sandboxes.Kill(t.Context(), c.id))
				c.restart(t)
				c.Join(t, c.Node)
				if got, err := c.Sandboxes.Get(t.Context(), c.id); !errors.Is(err, errdefs.ErrNotFound) {
					t.Errorf("the next leader has the sandbox as %s, %v", got.State, err)
				}
				c.wantRecords(0)
			})
		})
	}
}

func TestRecordOfALostSandboxIsDeleted(t *testing.T) {
	for name, then := range map[string]func(*lossCluster){
		"found": func(c *lossCluster) {
			c.Join(c.t, c.Node)
			if got := servertest.StateOf(c.t, c.Cluster, c.id); got != types.StateRunning {
				c.t.Errorf("the sandbox is %s after its node has returned", got)
			}
		},
		"node removed": func(c *lossCluster) { c.check(c.Nodes.RemoveNode(c.t.Context(), string(c.Node.ID), true)) },
		"expired":      func(c *lossCluster) { c.nodeLosesItsDisk(); servertest.Sleep(62 * time.Minute) },
		"expired between leaders": func(c *lossCluster) {
			c.nodeLosesItsDisk()
			c.stop()
			servertest.Sleep(26 * time.Hour)
			c.restart(c.t)
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newLossCluster(t)
				c.nodeGoesDown()
				c.restart(t)
				c.wantRecords(1)
				then(c)
				servertest.Advance(t, c.Cluster, 2*time.Second)
				c.wantRecords(0)
			})
		})
	}
}

// The server deletes the placement of a sandbox that has ended, so nothing else shows that the sandbox belonged to its last node.
func TestMovedLostSandboxSurvivesTheLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newLossCluster(t)
		second := servertest.NewNode("bbbbbb")
		c.Join(t, second)
		_, err := c.Migration.Move(t.Context(), c.id)
		c.check(err)
		c.Node = second
		c.nodeReportsTheLoss()
		c.restart(t)
		if got, err := c.Sandboxes.Get(t.Context(), c.id); err != nil || got.State != types.StateLost {
			t.Errorf("the next leader has the sandbox as %q, %v", got.State, err)
		}
	})
}

// hookedContext calls hook before it returns a value. A lookup reads its project from the context after it has read the index.
type hookedContext struct {
	context.Context //nolint:containedctx // It is a context.
	hook            func()
}

func (c hookedContext) Value(key any) any {
	c.hook()
	return c.Context.Value(key)
}

func TestSandboxThatReturnsDuringALookupIsNotGone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newLossCluster(t)
		c.nodeGoesDown()
		_, err := c.Server.Cluster.Live(hookedContext{t.Context(), sync.OnceFunc(func() { c.Join(t, c.Node) })}, c.id)
		if got := servertest.StateOf(t, c.Cluster, c.id); got != types.StateRunning || errors.Is(err, errdefs.ErrNotFound) {
			t.Errorf("the sandbox is %s, and its lookup returned %v", got, err)
		}
	})
}
