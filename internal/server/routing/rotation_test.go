package routing_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// In a sandbox of 0.1, clients have the guest agent's own token until the rotation.
func TestRotateTokens(t *testing.T) {
	for _, old := range []bool{false, true} {
		c, node := servertest.NewCluster(t, nil), servertest.NewNode("bbbbbb")
		node.NoAgentTokens = old
		c.Join(t, node)
		box := servertest.MustCreate(t, c, at(node, sandboxes.CreateRequest{Timeout: time.Minute, Secure: true, Ports: types.Ports{Closed: !old}}))
		agent, before, version := c.Routing.AgentToken(box), c.Routing.TokensFor(box, ""), c.Cluster.Routes.Now()
		signs := func(token string) bool {
			signed := types.SignedURL{Path: "f", Operation: "read"}
			signed.Signature = signed.Sign(token)
			_, _, err := c.Routing.SandboxBySignature(t.Context(), signed)
			return err == nil
		}
		if !signs(before.Access) || c.Routing.RotateTokens(t.Context(), &box) != nil || c.Cluster.Routes.Now() == version {
			t.Fatal("the proxies were not notified of a rotation")
		}
		after := c.Routing.TokensFor(box, "")
		for range 2 {
			route := c.Routing.RouteOf(box)
			if route.Access.Matches(before.Access) || signs(before.Access) || !old && route.Traffic.Matches(before.Traffic) {
				t.Errorf("old node %t: an earlier token works", old)
			}
			if !route.Access.Matches(after.Access) || !signs(after.Access) || route.Agent != agent || c.Routing.AgentToken(box) != agent {
				t.Errorf("old node %t: the new token does not lead to the agent's: %+v", old, route)
			}
			c.Restart(t, nil)
			c.Join(t, node)
		}
	}
}

func TestSecretsOfKilledSandboxesAreDeleted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, nil)
		var boxes [2]types.Sandbox
		for i := range boxes {
			boxes[i] = servertest.MustCreate(t, c, sandboxes.CreateRequest{Timeout: time.Minute, Secure: true})
			if err := c.Routing.RotateTokens(t.Context(), &boxes[i]); err != nil {
				t.Fatal(err)
			}
		}
		servertest.MustPause(t, c, boxes[0].ID)
		if err := c.Sandboxes.Kill(t.Context(), boxes[1].ID); err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), 24*time.Hour)
		defer cancel()
		c.Routing.Run(ctx)
		if left, err := c.Records.Documents("token-secrets").List(t.Context()); len(left) != 1 || left[string(boxes[0].ID)] == nil {
			t.Errorf("%d secrets remain, want that of the paused sandbox: %v", len(left), err)
		}
	})
}
