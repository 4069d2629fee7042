package migration_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"
	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/nodes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

func TestEviction(t *testing.T) {
	const one, two, own, base = "sha256:1", "sha256:2", "sha256:0wn", servertest.BaseDigest
	all, yes := []string{own, one, two, base}, true
	for name, tt := range map[string]struct {
		placement, fits int
		change          func(*testing.T, *servertest.Cluster, *servertest.Node)
		want            []string
	}{
		"until it has space":    {fits: 3, want: []string{own, two, base}},
		"not the last copy":     {fits: 1, want: []string{own}},
		"not below a placement": {fits: 1, placement: 2, want: []string{own, base}},
		"not if placed on all":  {fits: 1, placement: -1, want: []string{own, base}},
		"not with enough space": {fits: 4, want: all},
		"not for a cordoned one": {fits: 1, want: all, change: func(t *testing.T, c *servertest.Cluster, other *servertest.Node) {
			t.Helper()
			if _, err := c.Nodes.UpdateNode(t.Context(), string(other.ID), nodes.NodeChange{Cordoned: &yes}); err != nil {
				t.Fatal(err)
			}
		}},
		"not for a disconnected one": {fits: 1, want: all, change: func(_ *testing.T, c *servertest.Cluster, other *servertest.Node) {
			c.Cluster.Nodes.MarkDisconnected(other.ID, time.Now())
		}},
		"after a lost request": {fits: 3, want: []string{own, two, base}, change: func(_ *testing.T, c *servertest.Cluster, _ *servertest.Node) {
			c.Node.FailOn("EvictImage", servertest.Fault{Err: connect.NewError(connect.CodeUnavailable, errors.New("lost")), Times: 1})
		}},
		"after a lost response": {fits: 3, want: []string{own, two, base}, change: func(_ *testing.T, c *servertest.Cluster, _ *servertest.Node) {
			c.Node.FailOn("EvictImage", servertest.Fault{Err: connect.NewError(connect.CodeUnavailable, errors.New("lost")), After: true, Times: 1})
		}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := servertest.NewCluster(t, func(cfg *server.Config) { cfg.Limits.TemplatePlacement = tt.placement })
				other := servertest.NewNode("bbbbbb")
				other.SetImages(one, two, base)
				c.Node.SetImages(all...)
				c.Node.MaxImages = tt.fits
				c.Join(t, c.Node)
				c.Join(t, other)
				if tt.change != nil {
					tt.change(t, c, other)
				}
				servertest.Run(t, c)
				servertest.Sleep(time.Minute)
				synctest.Wait()
				if diff := cmp.Diff(tt.want, c.Node.Images()); diff != "" {
					t.Errorf("images (-want +got):\n%s", diff)
				}
				for _, digest := range tt.want {
					if known := c.Cluster.Images.OnNode(c.Node.ID); len(known) != len(tt.want) || c.Cluster.Images.Lacks(c.Node.ID, digest) {
						t.Errorf("the server has recorded %v, want %v", known, tt.want)
					}
				}
			})
		})
	}
}

// TestEvictionOnAllNodes checks that the server proposes no eviction of a last copy, and that no prefetch undoes an eviction.
func TestEvictionOnAllNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, nil)
		servertest.MustCreate(t, c, servertest.MinuteRequest()) // which makes it popular
		all := []*servertest.Node{c.Node, servertest.NewNode("bbbbbb"), servertest.NewNode("cccccc")}
		for _, n := range all {
			n.SetImages(servertest.BaseDigest, "sha256:own-"+string(n.ID), "sha256:other-"+string(n.ID))
			n.MaxImages = 1
			c.Join(t, n)
		}
		servertest.Run(t, c)
		servertest.Sleep(time.Minute)
		synctest.Wait()
		images, calls := 0, 0
		for _, n := range all {
			images, calls = images+len(n.Images()), calls+len(n.Calls())
		}
		if images != 7 || calls != 2 || len(c.Cluster.Images.Holders(servertest.BaseDigest)) != 1 {
			t.Errorf("%d images after %d commands; want two evictions, and one copy of base left", images, calls)
		}
	})
}

// overtaken is a node that evicts the image of its first create just before that request arrives.
type overtaken struct {
	*servertest.Node
	evict func()
}

func (o *overtaken) Create(ctx context.Context, req *agentv1.CreateRequest) (*agentv1.CreateResponse, error) {
	if evict := o.evict; evict != nil {
		o.evict = nil
		evict()
	}
	return o.Node.Create(ctx, req)
}

func TestCreateOvertakenByEviction(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	other := servertest.NewNode("bbbbbb")
	other.DiskPressure = "full" // so that it is no candidate
	c.Join(t, other)
	c.Agents.Set(c.Node.ID, &overtaken{c.Node, func() {
		c.Cluster.Images.BeginEviction(c.Node.ID, servertest.BaseDigest, 1)
		c.Node.SetImages()
	}})
	if box := servertest.MustCreate(t, c, servertest.MinuteRequest()); box.State != types.StateRunning || len(c.Node.Images()) != 1 {
		t.Errorf("the sandbox is %s, and its node has the images %v", box.State, c.Node.Images())
	}
}
