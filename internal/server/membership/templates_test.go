package membership_test

import (
	"context"
	"encoding/json"
	"errors"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	clusterv1 "github.com/cloister-dev/cloister/internal/rpc/gen/cluster/v1"
	"github.com/cloister-dev/cloister/internal/server/membership"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

func TestTemplates(t *testing.T) {
	c := newJoinCluster(t)
	now := time.Now().UTC()
	err := c.Templates.Records.CreateTemplate(t.Context(), types.Template{
		ID: "other0template0id000", Names: []string{"other"}, Tags: map[string]types.Tag{
			"default": {BuildID: "b1", At: now}, "warm": {BuildID: "b2", At: now}, "next": {BuildID: "b3", At: now}, "away": {BuildID: "b4", At: now},
		},
		Builds: []types.Build{
			{ID: "b1", State: types.BuildReady, ImageDigest: servertest.BaseDigest},
			{ID: "b2", State: types.BuildReady, ImageDigest: servertest.BaseDigest, Checkpoint: types.CheckpointMemory},
			{ID: "b3", State: types.BuildBuilding, ImageDigest: servertest.BaseDigest},
			{ID: "b4", State: types.BuildReady, ImageDigest: "sha256:elsewhere"},
			{ID: "b5", State: types.BuildReady, ImageDigest: servertest.BaseDigest},
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	ctx := membership.WithMember(t.Context(), types.Member{Role: types.RoleNode, ID: "aaaaaa"})
	first, err := c.Membership.Templates(ctx, &clusterv1.TemplatesRequest{})
	if err != nil || len(first.GetTemplates()) != 2 || first.GetSame() {
		t.Fatalf("%v, %v", first, err)
	}
	var other types.Template
	if err := json.Unmarshal(first.GetTemplates()[1], &other); err != nil || len(other.Builds) != 1 || other.Builds[0].ID != "b1" || len(other.Tags) != 1 {
		t.Errorf("%+v, %v: want the one build that the node can start from", other, err)
	}
	again, err := c.Membership.Templates(ctx, &clusterv1.TemplatesRequest{Version: first.GetVersion()})
	if err != nil || !again.GetSame() || len(again.GetTemplates()) != 0 || again.GetVersion() != first.GetVersion() {
		t.Errorf("%v, %v", again, err)
	}
	if err := c.Templates.DeleteTemplate(t.Context(), "other0template0id000"); err != nil {
		t.Fatal(err)
	}
	less, err := c.Membership.Templates(ctx, &clusterv1.TemplatesRequest{Version: first.GetVersion()})
	if err != nil || less.GetSame() || len(less.GetTemplates()) != 1 {
		t.Errorf("%v, %v", less, err)
	}
	nobody, err := c.Membership.Templates(membership.WithMember(t.Context(), types.Member{Role: types.RoleNode, ID: "zzzzzz"}), &clusterv1.TemplatesRequest{})
	if err != nil || len(nobody.GetTemplates()) != 0 {
		t.Errorf("a node without images: %v, %v", nobody, err)
	}
	for _, ctx := range []context.Context{t.Context(), membership.WithMember(t.Context(), types.Member{Role: types.RoleProxy, ID: "aaaaaa"})} {
		if _, err := c.Membership.Templates(ctx, &clusterv1.TemplatesRequest{}); !errors.Is(err, errdefs.ErrDenied) {
			t.Errorf("%v, want ErrDenied", err)
		}
	}
}

func TestNodesReceiveCeilings(t *testing.T) {
	c := newJoinCluster(t)
	ctx := membership.WithMember(t.Context(), types.Member{Role: types.RoleNode, ID: string(c.Node.ID)})
	before, err := c.Membership.Templates(ctx, &clusterv1.TemplatesRequest{})
	if err := errors.Join(err, c.Ceilings.Set(t.Context(), "", &types.EgressCeiling{Allow: []string{"a.test"}})); err != nil {
		t.Fatal(err)
	}
	after, err := c.Membership.Templates(ctx, &clusterv1.TemplatesRequest{Version: before.GetVersion()})
	if got := string(after.GetCeilings()); got != `{"default":{"allow":["a.test"]}}` {
		t.Errorf("ceilings %s, %v", got, err)
	}
}
