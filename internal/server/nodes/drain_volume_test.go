package nodes_test

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/server/nodes"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/volumes"
)

// TestDrainWithMountedVolume drains a node whose sandbox can never move. The drain must say so, and kill the sandbox if it is forced.
func TestDrainWithMountedVolume(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, other := servertest.NewRunningCluster(t), servertest.NewNode("bbbbbb")
		if _, err := c.Volumes.Create(t.Context(), volumes.Request{Name: "data"}); err != nil {
			t.Fatal(err)
		}
		box := servertest.MustCreate(t, c, sandboxes.CreateRequest{Timeout: time.Hour, Volumes: []volumes.MountRequest{{Volume: "data", Path: "/data"}}})
		c.Join(t, other)
		drain := func(req nodes.DrainRequest) {
			if _, err := c.Nodes.DrainNode(t.Context(), "aaaaaa", req); err != nil {
				t.Fatal(err)
			}
			servertest.Advance(t, c, 3*time.Second, other, c.Node)
		}
		drain(nodes.DrainRequest{})
		if d := servertest.MustGetNode(t, c, "aaaaaa").Drain; !strings.Contains(d.Stuck, "its volume data") || c.Node.Has(box.ID) != agentv1.State_STATE_RUNNING {
			t.Errorf("%+v; want a drain that is stuck at the running sandbox", d)
		}
		drain(nodes.DrainRequest{Force: true})
		if d := servertest.MustGetNode(t, c, "aaaaaa").Drain; d.Ended != 1 {
			t.Errorf("%+v; want the sandbox to be killed", d)
		}
	})
}

// TestDrainWithSingleNodeVolume moves two sandboxes that share a volume which one node at a time attaches.
func TestDrainWithSingleNodeVolume(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, other := servertest.NewRunningCluster(t), servertest.NewNode("bbbbbb")
		if err := c.Records.CreateStorageClass(t.Context(), types.StorageClass{Name: "san", Driver: types.StorageExec}); err != nil {
			t.Fatal(err)
		}
		v, err := c.Volumes.Create(t.Context(), volumes.Request{Name: "data", Class: "san", Shared: true})
		if err != nil {
			t.Fatal(err)
		}
		req := sandboxes.CreateRequest{Timeout: time.Hour, Volumes: []volumes.MountRequest{{Volume: "data", Path: "/data"}}}
		running, paused := servertest.MustCreate(t, c, req), servertest.MustCreate(t, c, req)
		servertest.MustPause(t, c, paused.ID)
		c.Join(t, other)
		if _, err := c.Nodes.DrainNode(t.Context(), "aaaaaa", nodes.DrainRequest{}); err != nil {
			t.Fatal(err)
		}
		servertest.Advance(t, c, 6*time.Second, other, c.Node)
		if d := servertest.MustGetNode(t, c, "aaaaaa").Drain; d.Moved != 2 || d.DoneAt.IsZero() {
			t.Errorf("%+v; want a finished drain with two moves", d)
		}
		if other.Has(running.ID) != agentv1.State_STATE_RUNNING || other.Has(paused.ID) != agentv1.State_STATE_PAUSED {
			t.Errorf("the target has the states %v and %v; want running and paused", other.Has(running.ID), other.Has(paused.ID))
		}
		if c.Node.HasVolume(v.ID) || !other.HasVolume(v.ID) {
			t.Error("the source has not released the volume, or the target has not attached it")
		}
		if now, _ := c.Cluster.Index.Get(running.ID); now.EndAt.Sub(running.EndAt).Abs() > 6*time.Second {
			t.Errorf("the timeout has moved from %v to %v", running.EndAt, now.EndAt)
		}
	})
}

// TestResumeJoinsVolume leaves a paused sandbox behind its local volume, as a server that exits during a drain does.
func TestResumeJoinsVolume(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, other := servertest.NewRunningCluster(t), servertest.NewNode("bbbbbb")
		v, err := c.Volumes.Create(t.Context(), volumes.Request{Name: "data"})
		if err != nil {
			t.Fatal(err)
		}
		box := servertest.MustCreate(t, c, sandboxes.CreateRequest{Timeout: time.Hour, Volumes: []volumes.MountRequest{{Volume: "data", Path: "/data"}}})
		servertest.MustPause(t, c, box.ID)
		c.Join(t, other)
		if _, err := c.Records.UpdateVolume(t.Context(), v, func(v *types.Volume) error { v.Node = other.ID; return nil }); err != nil {
			t.Fatal(err)
		}
		if now, err := c.Sandboxes.Resume(t.Context(), box.ID, servertest.HourConnect()); err != nil || now.NodeID != other.ID {
			t.Errorf("resumed on node %q: %v; want the node of its volume", now.NodeID, err)
		}
	})
}
