package nodes_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	nodev1 "github.com/cloister-dev/cloister/internal/rpc/gen/node/v1"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/nodes"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/volumes"
)

// leasedCluster is a running cluster whose nodes have presence leases. It needs a synctest bubble.
type leasedCluster struct {
	*servertest.Cluster
	configure func(*server.Config)
	stop      func()
}

func newLeasedCluster(t *testing.T) *leasedCluster {
	t.Helper()
	c := &leasedCluster{configure: func(cfg *server.Config) {
		servertest.DefaultLimits(cfg)
		servertest.WithLeases(cfg)
		cfg.StorageClasses = []types.StorageClass{
			{Name: "safe", Driver: types.StorageBucket}, {Name: "nfs", Driver: types.StorageNFS, Parameters: map[string]string{"server": "nfs.test", "path": "/data"}},
		}
	}}
	c.Cluster = servertest.NewCluster(t, c.configure)
	c.stop = servertest.RunServer(t, c.Server)
	return c
}

func (c *leasedCluster) restart(t *testing.T) {
	t.Helper()
	c.stop()
	c.Restart(t, c.configure)
	c.stop = servertest.RunServer(t, c.Server)
}

// inBackground runs do in a goroutine, and returns a function that waits for its result.
func inBackground(do func() error) (wait func() error) {
	done := make(chan error, 1)
	go func() { done <- do() }()
	return func() error { return <-done }
}

func TestDrainWaitsForFirstReport(t *testing.T) {
	for name, force := range map[string]bool{"plain": false, "forced": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, other := newLeasedCluster(t), servertest.NewNode("bbbbbb")
				box := servertest.MustCreate(t, c.Cluster, sandboxes.CreateRequest{Timeout: time.Hour})
				c.Join(t, other)
				c.stop()
				if _, err := c.Nodes.DrainNode(t.Context(), "aaaaaa", nodes.DrainRequest{Force: force}); err != nil {
					t.Fatal(err)
				}
				c.restart(t)
				c.Join(t, other)
				servertest.Advance(t, c.Cluster, 6*time.Second, other)
				if d := servertest.MustGetNode(t, c.Cluster, "aaaaaa").Drain; !d.DoneAt.IsZero() || !strings.Contains(d.Summary(), "not reported") {
					t.Fatalf("before the node has reported: %+v", d)
				}
				c.Join(t, c.Node)
				servertest.Advance(t, c.Cluster, 6*time.Second, other, c.Node)
				moved, err := c.Sandboxes.Get(t.Context(), box.ID)
				if n := servertest.MustGetNode(t, c.Cluster, "aaaaaa"); err != nil || moved.NodeID != other.ID || n.State != types.NodeDrained {
					t.Errorf("the node is %s and its sandbox is on %s: %v", n.State, moved.NodeID, err)
				}
			})
		})
	}
}

func TestOnlyForceDrainsNodeThatNeverReports(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newLeasedCluster(t)
		c.restart(t)
		for _, force := range []bool{false, true} {
			if _, err := c.Nodes.DrainNode(t.Context(), "aaaaaa", nodes.DrainRequest{Force: force}); err != nil {
				t.Fatal(err)
			}
			servertest.Sleep(time.Minute)
			if d := servertest.MustGetNode(t, c.Cluster, "aaaaaa").Drain; d.DoneAt.IsZero() == force {
				t.Errorf("force %t: %+v", force, d)
			}
		}
	})
}

// populate creates a sandbox that is in a network and mounts a shared volume, and a volume with a backup.
func populate(t *testing.T, c *leasedCluster) {
	t.Helper()
	_, networkErr := c.Networks.Create(t.Context(), "net", "")
	_, sharedErr := c.Volumes.Create(t.Context(), volumes.Request{Name: "shared", Class: "nfs", Shared: true})
	v, err := c.Volumes.Create(t.Context(), volumes.Request{Name: "saved", Class: "safe"})
	if err := errors.Join(networkErr, sharedErr, err); err != nil {
		t.Fatal(err)
	}
	if err := c.Volumes.RecordBackup(t.Context(), v.Node, &nodev1.VolumeCopy{VolumeId: string(v.ID), Time: timestamppb.Now()}); err != nil {
		t.Fatal(err)
	}
	servertest.MustCreate(t, c.Cluster, sandboxes.CreateRequest{
		Timeout: time.Hour, Metadata: map[string]string{types.KeyNetwork: "net"}, Volumes: []volumes.MountRequest{{Volume: "shared", Path: "/data"}},
	})
}

// TestRequestsWaitForLiveNode sends requests to a restarted server before a live node has registered and reported.
func TestRequestsWaitForLiveNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, other, ctx := newLeasedCluster(t), servertest.NewNode("bbbbbb"), t.Context()
		populate(t, c)
		c.Join(t, other)
		servertest.Advance(t, c.Cluster, time.Second, c.Node, other)
		c.restart(t)
		c.Join(t, other)
		found := func(n int, err error) error {
			if err == nil && n != 1 {
				return errors.New("the sandbox is missing")
			}
			return err
		}
		reads := map[string]func() error{
			"sandbox ls": inBackground(func() error {
				page, err := c.Sandboxes.List(ctx, sandboxes.ListQuery{})
				return found(page.Total, err)
			}),
			"network ls":   inBackground(func() error { return found(len(c.Networks.List(ctx)[0].Members), nil) }),
			"network show": inBackground(func() error { n, err := c.Networks.Get(ctx, "net"); return found(len(n.Members), err) }),
			"volume ls":    inBackground(func() error { return found(len(c.Volumes.List(ctx)[1].Users), nil) }),
			"volume show":  inBackground(func() error { v, err := c.Volumes.Get(ctx, "shared"); return found(len(v.Users), err) }),
		}
		rejected := map[string]func() error{
			"mounted by":  inBackground(func() error { return c.Volumes.Remove(ctx, "shared") }),
			"still has 1": inBackground(func() error { return c.Networks.Remove(ctx, "net") }),
			"is not lost": inBackground(func() error { _, err := c.Volumes.Recover(ctx, "saved"); return err }),
			"1 sandboxes": inBackground(func() error { return c.Nodes.RemoveNode(ctx, "aaaaaa", false) }),
			"node drain":  inBackground(func() error { return c.Nodes.LeaveNode(ctx, "aaaaaa", false) }),
		}
		servertest.Advance(t, c.Cluster, 10*time.Second, other) // longer than the node's lease
		c.Register(t, c.Node)
		servertest.Sleep(time.Second)
		if err := c.Report(t, c.Node, true); err != nil {
			t.Error(err)
		}
		for name, wait := range reads {
			if err := wait(); err != nil {
				t.Errorf("%s: %v", name, err)
			}
		}
		for want, wait := range rejected {
			if err := wait(); !errors.Is(err, errdefs.ErrConflict) || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want a conflict with %q", err, want)
			}
		}
	})
}

// TestDeadNodeDelaysNothing restarts the server long after a node has failed. The bubble's clock advances only if a request waits.
func TestDeadNodeDelaysNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newLeasedCluster(t)
		c.Join(t, servertest.NewNode("bbbbbb"))
		servertest.Advance(t, c.Cluster, time.Minute, c.Node)
		c.restart(t)
		c.Join(t, c.Node)
		c.Server.Cluster.Quotas.Set("", types.Quota{Sandboxes: 5})
		began := time.Now()
		if _, err := c.Networks.Create(t.Context(), "net", ""); err != nil || c.Node.NetworkConfig() == nil {
			t.Errorf("the live node has no network configuration: %v", err)
		}
		servertest.MustCreate(t, c.Cluster, servertest.MinuteRequest())
		if page, err := c.Sandboxes.List(t.Context(), sandboxes.ListQuery{}); err != nil || page.Total != 1 {
			t.Errorf("%d sandboxes, %v", page.Total, err)
		}
		if waited := time.Since(began); waited > 0 {
			t.Errorf("the requests waited %v", waited)
		}
		if err := c.Nodes.RemoveNode(t.Context(), "bbbbbb", false); err != nil {
			t.Error(err)
		}
	})
}

// TestListWithoutNodeThatFailedDuringRestart checks that a list succeeds although a node with a lease never returns.
func TestListWithoutNodeThatFailedDuringRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, nil) // nodes are down after 48 hours
		c.Restart(t, nil)
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		defer cancel()
		if _, err := c.Sandboxes.List(ctx, sandboxes.ListQuery{}); err != nil || ctx.Err() != nil {
			t.Errorf("%v, %v", err, ctx.Err())
		}
	})
}

func TestDiskQuotaWaitsForReports(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, other := newLeasedCluster(t), servertest.NewNode("bbbbbb")
		box := servertest.MustCreate(t, c.Cluster, servertest.MinuteRequest())
		c.Join(t, other)
		servertest.Advance(t, c.Cluster, time.Second, c.Node, other)
		c.restart(t)
		c.Join(t, other)
		c.Server.Cluster.Quotas.Set("", types.Quota{DiskBytes: box.Resources.DiskBytes + 1<<30})
		wait := inBackground(func() error {
			_, err := c.Volumes.Create(t.Context(), volumes.Request{Name: "v", SizeBytes: 2 << 30})
			return err
		})
		servertest.Sleep(time.Second)
		c.Join(t, c.Node)
		if err := wait(); errdefs.CodeOf(err) != errdefs.CodeQuota {
			t.Errorf("a volume beyond the quota: %v", err)
		}
	})
}
