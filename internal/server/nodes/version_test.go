package nodes_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	nodev1 "github.com/cloister-dev/cloister/internal/rpc/gen/node/v1"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

func TestNodeOfAnOldReleaseIsRefused(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	for _, id := range []string{string(c.Node.ID), "newone"} {
		_, err := c.Nodes.Register(t.Context(), &nodev1.RegisterRequest{NodeId: id, Version: "0.5.0"})
		if !errors.Is(err, errdefs.ErrDenied) || !strings.Contains(err.Error(), "stop every daemon") {
			t.Errorf("node %s: got %v, want a refusal with the upgrade path", id, err)
		}
	}
}
