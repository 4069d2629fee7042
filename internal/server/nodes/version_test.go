package nodes_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	nodev1 "github.com/cloister-dev/cloister/internal/rpc/gen/node/v1"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

func TestNodeOfAnOldReleaseIsRefused(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	for _, id := range []string{string(c.Node.ID), "newone"} {
		_, err := c.Nodes.Register(t.Context(), &nodev1.RegisterRequest{NodeId: id, Version: "0.5.0", Rights: 2})
		if !errors.Is(err, errdefs.ErrDenied) || !strings.Contains(err.Error(), "stop every daemon") {
			t.Errorf("node %s: got %v, want a refusal with the upgrade path", id, err)
		}
	}
}

// TestStoredNodeOfAnOldReleaseHoldsNothingBack opens a cluster in which one node of an old release has not returned.
func TestStoredNodeOfAnOldReleaseHoldsNothingBack(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	if err := c.Records.PutNode(t.Context(), types.Node{ID: "oldold", Name: "old"}); err != nil {
		t.Fatal(err)
	}
	c.Restart(t, nil)
	if err := c.Nodes.FinishUpgrade(t.Context()); err != nil || c.Cluster.Level() != types.ClusterLevel {
		t.Errorf("the cluster has level %d: %v", c.Cluster.Level(), err)
	}
}
