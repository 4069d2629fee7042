package nodes_test

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/volumes"
)

func TestRemovalAdvisesADrainOnlyOfARunningNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewRunningCluster(t)
		if _, err := c.Volumes.Create(t.Context(), volumes.Request{Name: "data"}); err != nil {
			t.Fatal(err)
		}
		for _, advice := range []string{"; move them", "; start the node and move them"} {
			if err := c.Nodes.RemoveNode(t.Context(), string(c.Node.ID), false); !errors.Is(err, errdefs.ErrConflict) || !strings.Contains(err.Error(), advice) {
				t.Errorf("got %v, want the advice %q", err, advice)
			}
			servertest.Disconnect(t, c, c.Node, time.Minute)
		}
	})
}
