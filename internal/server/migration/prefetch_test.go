package migration_test

import (
	"context"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/migration"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// TestSpread checks that templates are prefetched according to the policy, and popular ones on new nodes.
func TestSpread(t *testing.T) {
	for _, want := range []int{0, 2, -1} {
		synctest.Test(t, func(t *testing.T) {
			c := servertest.NewCluster(t, func(cfg *server.Config) { cfg.Limits.TemplatePlacement = want })
			if want == 0 {
				servertest.MustCreate(t, c, servertest.MinuteRequest()) // which makes it popular
			}
			nodes := []*servertest.Node{servertest.NewNode("bbbbbb"), servertest.NewNode("cccccc")}
			for _, n := range nodes {
				n.SetImages()
				c.Join(t, n)
			}
			servertest.Run(t, c)
			servertest.Sleep(5 * time.Second)
			synctest.Wait()
			got, warm := 0, 0
			for _, n := range nodes {
				got += len(n.Calls())
				warm += len(n.Warmed())
			}
			wanted := map[int][2]int{0: {2, 2}, 2: {1, 0}, -1: {2, 0}}[want]
			if got != wanted[0] || warm != wanted[1] {
				t.Errorf("placement %d: %d fetches, %d warm", want, got, warm)
			}
		})
	}
}

// TestCreateFetches checks that a node that lacks the image is given peers to fetch it from.
func TestCreateFetches(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	second := servertest.NewNode("bbbbbb")
	second.SetImages()
	c.Join(t, second)
	c.Node.Room = 1
	servertest.MustCreate(t, c, servertest.MinuteRequest())
	for range 3 {
		if box := servertest.MustCreate(t, c, servertest.MinuteRequest()); box.NodeID != "bbbbbb" {
			t.Fatalf("created at %s", box.NodeID)
		}
	}
	made := second.Created()
	if p := made[0].GetPeers(); len(p) != 1 || p[0].GetNodeId() != "aaaaaa" || len(made[2].GetPeers()) != 0 {
		t.Errorf("peers %v, then %v", p, made[2].GetPeers())
	}
}

// TestTemplateSelector checks that a template's constraints apply unless the create overrides them.
func TestTemplateSelector(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	c.Join(t, servertest.NewNode("bbbbbb"))
	if _, err := c.Templates.Records.UpdateTemplate(t.Context(), servertest.BaseID, func(tpl *types.Template) error {
		tpl.NodeSelector = "cloister.dev/node=bbbbbb"
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	for range 5 {
		if box := servertest.MustCreate(t, c, servertest.MinuteRequest()); box.NodeID != "bbbbbb" {
			t.Errorf("created at %s", box.NodeID)
		}
	}
	req := servertest.MinuteRequest()
	req.Metadata = map[string]string{cluster.KeyNodeSelector: "cloister.dev/node=aaaaaa"}
	if box := servertest.MustCreate(t, c, req); box.NodeID != "aaaaaa" {
		t.Errorf("created at %s", box.NodeID)
	}
}

// TestPrefetchOfDeletedTemplate completes a fetch after the deletion of its template.
func TestPrefetchOfDeletedTemplate(t *testing.T) {
	c, second := servertest.NewCluster(t, nil), servertest.NewNode("bbbbbb")
	servertest.MustBuild(t, c, "app", "sha256:"+strings.Repeat("7", 64))
	second.SetImages()
	c.Join(t, second)
	tpl, err := c.Records.Template(t.Context(), "app")
	if err != nil {
		t.Fatal(err)
	}
	b := tpl.Builds[0]
	c.Agents.Set(second.ID, slowFetcher{second, func() error { return c.Templates.DeleteTemplate(t.Context(), "app") }})
	if err := c.Migration.CopyBuild(t.Context(), migration.Job{Node: second.ID, Template: tpl.ID, Build: b}); err != nil {
		t.Fatal(err)
	}
	if !slices.Contains(second.Removed(), b.ImageDigest) {
		t.Error("the node retains the image")
	}
}

// slowFetcher calls a function during each fetch.
type slowFetcher struct {
	*servertest.Node
	during func() error
}

func (n slowFetcher) Fetch(context.Context, *agentv1.FetchRequest) (*agentv1.FetchResponse, error) {
	return &agentv1.FetchResponse{}, n.during()
}

// TestMoveAfterTemplateIsDeleted moves a sandbox whose image no node stores for a template.
func TestMoveAfterTemplateIsDeleted(t *testing.T) {
	c, second := servertest.NewCluster(t, nil), servertest.NewNode("bbbbbb")
	box := servertest.MustCreate(t, c, servertest.MinuteRequest())
	second.SetImages()
	c.Join(t, second)
	c.Cluster.Images.Set(c.Node.ID, box.ImageDigest, false) // as the deletion does
	if _, err := c.Migration.Move(t.Context(), box.ID); err != nil {
		t.Error(err)
	}
}
