package membership_test

import (
	"errors"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/membership"
)

// TestReplaceSparesLiveNodeAfterRestart joins with the name of a node that has not registered with the restarted server yet.
func TestReplaceSparesLiveNodeAfterRestart(t *testing.T) {
	c := newJoinCluster(t)
	req, _ := newJoiningHost(t, "bbbbbb", "node-aaaaaa").request(t, c.token(t, membership.TokenRequest{Replace: true}))
	c.Restart(t, func(cfg *server.Config) {
		cfg.Authority, cfg.Gate = c.authority, c.gate
		cfg.Limits.CallDeadline = time.Millisecond // the join stops waiting for the node
	})
	if _, err := c.Membership.Join(t.Context(), req); !errors.Is(err, errdefs.ErrUnavailable) {
		t.Errorf("before the node has registered: %v, want ErrUnavailable", err)
	}
	c.Join(t, c.Node)
	if _, err := c.Membership.Join(t.Context(), req); !errors.Is(err, errdefs.ErrConflict) {
		t.Errorf("after the node has reported: %v, want ErrConflict", err)
	}
}
