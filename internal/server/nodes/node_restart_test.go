package nodes_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/volumes"
)

func TestKillWhileTheNodeRestarts(t *testing.T) {
	for name, stop := range map[string]func(*servertest.Cluster){
		"link closed":       func(c *servertest.Cluster) { c.Agents.Set(c.Node.ID, nil) },
		"closes during RPC": func(c *servertest.Cluster) { c.Node.Fail(servertest.ErrUnreachable) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := servertest.NewRunningCluster(t)
				box := servertest.MustCreate(t, c, servertest.MinuteRequest())
				stop(c)
				if err := c.Sandboxes.Kill(t.Context(), box.ID); err != nil {
					t.Fatal(err)
				}
				if _, err := c.Sandboxes.Get(t.Context(), box.ID); !errors.Is(err, errdefs.ErrNotFound) {
					t.Errorf("get after the kill: %v", err)
				}
				servertest.Advance(t, c, 2*time.Second)
				c.Node.Fail(nil)
				c.Join(t, c.Node)
				servertest.Advance(t, c, 2*time.Second, c.Node)
				if got := c.Node.Has(box.ID); got != agentv1.State_STATE_UNSPECIFIED || c.Cluster.Records.KillPending(box.ID) {
					t.Errorf("the node has the sandbox as %s, or the kill is still pending", got)
				}
			})
		})
	}
}

func TestRequestWaitsForAPlannedRestart(t *testing.T) {
	for name, tc := range map[string]struct {
		cordoned, announced bool
		away, took          time.Duration
		want                error
	}{
		"upgrade":         {true, true, 3 * time.Second, 3 * time.Second, nil},
		"does not return": {true, true, time.Minute, 45 * time.Second, errdefs.ErrUnavailable},
		"crash":           {true, false, 3 * time.Second, 0, errdefs.ErrUnavailable},
		"plain restart":   {false, true, 3 * time.Second, 3 * time.Second, nil},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := servertest.NewRunningCluster(t)
				box := servertest.MustCreate(t, c, servertest.MinuteRequest())
				c.Cluster.Nodes.SetSettings(c.Node.ID, types.NodeSettings{Cordoned: tc.cordoned})
				c.Node.Stopping = tc.announced
				if err := c.Report(t, c.Node, false); err != nil {
					t.Fatal(err)
				}
				c.Cluster.Nodes.UpdateLoad(c.Node.ID, c.Node.Load()) // a last response
				c.Agents.Set(c.Node.ID, nil)
				defer time.AfterFunc(tc.away, func() { c.Agents.Set(c.Node.ID, c.Node) }).Stop()
				began := time.Now()
				_, err := c.Sandboxes.Pause(t.Context(), box.ID, "")
				if took := time.Since(began).Truncate(time.Second); !errors.Is(err, tc.want) || took != tc.took {
					t.Errorf("pause: %v after %s; want %v after %s", err, took, tc.want, tc.took)
				}
			})
		})
	}
}

// TestKillOfAVolumesWriterIsNotDeferred keeps the volume from another sandbox while the first one may be writing to it.
func TestKillOfAVolumesWriterIsNotDeferred(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, req := servertest.NewRunningCluster(t), servertest.MinuteRequest()
		if _, err := c.Volumes.Create(t.Context(), volumes.Request{Name: "data"}); err != nil {
			t.Fatal(err)
		}
		req.Volumes = []volumes.MountRequest{{Volume: "data", Path: "/data"}}
		box := servertest.MustCreate(t, c, req)
		c.Agents.Set(c.Node.ID, nil)
		if err := c.Sandboxes.Kill(t.Context(), box.ID); !errors.Is(err, errdefs.ErrUnavailable) {
			t.Errorf("kill on a disconnected node: %v, want ErrUnavailable", err)
		}
		c.Cluster.Nodes.SetSettings(c.Node.ID, types.NodeSettings{Cordoned: true})
		c.Node.Stopping = true
		if err := c.Report(t, c.Node, false); err != nil {
			t.Fatal(err)
		}
		time.AfterFunc(3*time.Second, func() { c.Agents.Set(c.Node.ID, c.Node) })
		if err := c.Sandboxes.Kill(t.Context(), box.ID); err != nil || c.Node.Has(box.ID) != agentv1.State_STATE_UNSPECIFIED {
			t.Errorf("kill during an upgrade: %v, and the node has the sandbox as %s", err, c.Node.Has(box.ID))
		}
	})
}
