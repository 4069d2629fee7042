package store

import (
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

func TestNodeOfARemovedServerStaysRevoked(t *testing.T) {
	s, ctx := newTestStore(t), t.Context()
	var ends atomic.Int64
	server, node := types.Server{ID: "ssssss", Node: "aaaaaa"}, types.Member{Role: types.RoleNode, ID: "aaaaaa"}
	first := beginTerm(t, s, &ends)
	if err := first.RemoveServer(ctx, server); err != nil || !first.Denied(node, "any") {
		t.Errorf("the node is not revoked after the removal: %v", err)
	}
	// The leader may have listed the servers before the removal.
	if err := first.ForgetNodeOf(ctx, server); !errors.Is(err, errdefs.ErrConflict) {
		t.Errorf("forget the node of a removed server: %v; want ErrConflict", err)
	}
	if err := first.PruneMembers(ctx, time.Now().AddDate(10, 0, 0)); err != nil {
		t.Fatal(err)
	}
	next := beginTerm(t, s, &ends)
	if err := next.Load(ctx); err != nil || !next.Denied(node, "any") {
		t.Errorf("the next leader accepts the node: %v", err)
	}
	token(t, s, "t1", nil)
	if _, err := next.Admit(ctx, nodeAdmission("t1", "aaaaaa", "one"), start); err != nil || next.Denied(node, "serial-aaaaaa") {
		t.Errorf("the host cannot join again as a node: %v", err)
	}

	// This time the node has a record, whose name must become free.
	if err := next.RemoveServer(ctx, server); err != nil || !next.Denied(node, "serial-aaaaaa") {
		t.Errorf("the member is not revoked after the removal: %v", err)
	}
	token(t, s, "t2", nil)
	if _, err := next.Admit(ctx, nodeAdmission("t2", "bbbbbb", "one"), start); err != nil {
		t.Error(err)
	}
	if _, err := s.servers.put(ctx, server.ID, server); err != nil {
		t.Fatal(err)
	}
	if err := next.ForgetNodeOf(ctx, server); err != nil || next.Denied(node, "any") {
		t.Errorf("the host cannot join again as a server: %v", err)
	}
}
