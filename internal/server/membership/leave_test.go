package membership_test

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	clusterv1 "github.com/cloister-dev/cloister/internal/rpc/gen/cluster/v1"
	"github.com/cloister-dev/cloister/internal/server/membership"
	"github.com/cloister-dev/cloister/internal/server/nodes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// TestStoppedNodeCanLeave lets a stopped node leave before it is marked down.
func TestStoppedNodeCanLeave(t *testing.T) {
	c, n := newJoinCluster(t), newJoiningHost(t, "bbbbbb", "second")
	if err := c.join(t, n, c.token(t, membership.TokenRequest{})); err != nil {
		t.Fatal(err)
	}
	ctx := membership.WithMember(t.Context(), n.identity.Member())
	node := servertest.NewNode("bbbbbb")
	c.Join(t, node)
	c.Agents.Set("aaaaaa", nil)
	servertest.MustCreate(t, c.Cluster, servertest.MinuteRequest())
	if _, err := c.Nodes.UpdateNode(t.Context(), "bbbbbb", nodes.NodeChange{Reason: "gone", Cordoned: new(true)}); err != nil {
		t.Fatal(err)
	}
	c.Agents.Set("bbbbbb", nil)
	if _, err := c.Membership.Leave(ctx, &clusterv1.LeaveRequest{}); !errors.Is(err, errdefs.ErrConflict) {
		t.Errorf("leave with a sandbox: %v, want ErrConflict", err)
	}
	if _, err := c.Membership.Leave(ctx, &clusterv1.LeaveRequest{Force: true}); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Nodes.GetNode(t.Context(), "bbbbbb"); !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("get the node after it left: %v, want ErrNotFound", err)
	}
	if left, err := c.Records.NodeSettings(t.Context()); err != nil || len(left) != 0 {
		t.Errorf("%v, %v", left, err)
	}
	if left, err := c.Records.Nodes(t.Context()); err != nil || slices.ContainsFunc(left, func(n types.Node) bool { return n.ID == "bbbbbb" }) {
		t.Errorf("%v, %v", left, err)
	}
}

// TestLeaveOutlivesItsConnection covers a slow leave, during which the server closes the connection of the removed member.
func TestLeaveOutlivesItsConnection(t *testing.T) {
	n := newJoiningHost(t, "bbbbbb", "second")
	ctx, cancel := context.WithCancel(membership.WithMember(t.Context(), n.identity.Member()))
	defer cancel()
	c := newJoinCluster(t)
	if err := c.join(t, n, c.token(t, membership.TokenRequest{})); err != nil {
		t.Fatal(err)
	}
	c.Join(t, servertest.NewNode("bbbbbb"))
	c.Records.Intercept("members/", func(commit func()) error {
		commit()
		cancel()
		return nil
	})
	_, left := c.Membership.Leave(ctx, &clusterv1.LeaveRequest{})
	if _, err := c.Nodes.GetNode(t.Context(), "bbbbbb"); ctx.Err() == nil || !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("leave: %v; get the node: %v, want ErrNotFound", left, err)
	}
}
