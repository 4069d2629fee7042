package membership_test

import (
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	clusterv1 "github.com/cloister-dev/cloister/internal/rpc/gen/cluster/v1"
	nodev1 "github.com/cloister-dev/cloister/internal/rpc/gen/node/v1"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/membership"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

func TestDedicationOutlastsJoins(t *testing.T) {
	c, host, n := newJoinCluster(t), newJoiningHost(t, "bbbbbb", "node-bbbbbb"), servertest.NewNode("bbbbbb")
	servertest.MustBuild(t, c.Cluster, "private", "sha256:1")
	join := func(how string, req membership.TokenRequest) {
		t.Helper()
		if err := c.join(t, host, c.token(t, req)); err != nil {
			t.Fatal(err)
		}
		ctx := n.AsCaller(t.Context())
		_, err := c.Nodes.Register(ctx, &nodev1.RegisterRequest{Level: int32(types.CurrentLevel), NodeId: string(n.ID), Name: host.name, ImageDigests: []string{servertest.BaseDigest, "sha256:1"}})
		if got := c.Server.Cluster.Nodes.RecordOf(n.ID).Reach().String(); err != nil || got != "evals" {
			t.Errorf("%s: the node serves %s, %v", how, got, err)
		}
		if resp, err := c.Membership.Templates(ctx, &clusterv1.TemplatesRequest{}); len(resp.GetTemplates()) != 1 {
			t.Errorf("%s: got %d templates, %v; want only the default one", how, len(resp.GetTemplates()), err)
		}
	}
	join("with a limited token", membership.TokenRequest{Projects: types.Dedication{"evals"}})

	c.Restart(t, func(cfg *server.Config) {
		cfg.Authority, cfg.Gate = c.authority, c.gate
		cfg.Limits.SuspectAfter, cfg.Limits.DownAfter = time.Nanosecond, time.Nanosecond
	})
	host, n = newJoiningHost(t, "cccccc", host.name), servertest.NewNode("cccccc")
	join("as a replacement", membership.TokenRequest{Replace: true})
}
