package routing_test

import (
	"errors"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	nodev1 "github.com/cloister-dev/cloister/internal/rpc/gen/node/v1"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// TestClientTokensAreNotDerivable checks that client tokens cannot be derived from the secret that nodes receive, except for sandboxes of 0.1.
func TestClientTokensAreNotDerivable(t *testing.T) {
	c, old := servertest.NewCluster(t, nil), servertest.NewNode("oldold")
	resp, err := c.Nodes.Register(t.Context(), &nodev1.RegisterRequest{NodeId: "bbbbbb", Level: int32(types.CurrentLevel)})
	if err != nil {
		t.Fatal(err)
	}
	derived := func(box types.Sandbox) bool {
		t.Helper()
		token := types.AccessToken(resp.GetTokenSecret(), box.ID)
		route, err := c.Routing.Route(t.Context(), box.ID)
		if err != nil {
			t.Fatal(err)
		}
		signed := types.SignedURL{Path: "f", Operation: "read", Of: box.ID}
		signed.Signature = signed.Sign(c.Routing.AccessToken(box))
		if id, _, err := c.Routing.SandboxBySignature(t.Context(), signed); err != nil || id != box.ID {
			t.Errorf("lookup by signature: %s, %v", id, err)
		}
		signed.Signature = signed.Sign(token)
		_, _, err = c.Routing.SandboxBySignature(t.Context(), signed)
		if opens := c.Routing.AccessToken(box) == token; opens != (err == nil) || opens != (route.Agent == "") {
			t.Errorf("token derived: %t, signature %v, route %+v", opens, err, route)
		}
		return c.Routing.AccessToken(box) == token
	}
	req := sandboxes.CreateRequest{Timeout: time.Minute, Secure: true}
	first := servertest.MustCreate(t, c, req)
	if derived(first) || c.Routing.AgentToken(first) == c.Routing.AccessToken(first) {
		t.Error("a node can derive the client token")
	}
	old.NoAgentTokens = true
	c.Join(t, old)
	if derived(first) {
		t.Error("the token of a sandbox has changed")
	}
	for _, tt := range []struct {
		node *servertest.Node
		want bool
	}{{c.Node, false}, {old, true}} {
		box := servertest.MustCreate(t, c, at(tt.node, req))
		if derived(box) != tt.want || (c.Routing.AgentToken(box) == c.Routing.AccessToken(box)) != tt.want {
			t.Errorf("with an old node in the cluster, tokens on node %s are derivable: %t", tt.node.ID, !tt.want)
		}
	}
}

// at creates a sandbox on a given node.
func at(n *servertest.Node, req sandboxes.CreateRequest) sandboxes.CreateRequest {
	req.Metadata = map[string]string{cluster.KeyNodeSelector: "cloister.dev/node=" + string(n.ID)}
	return req
}

// TestSignatureAfterARestart checks that a signed URL that names its sandbox works before the restarted server has indexed it.
func TestSignatureAfterARestart(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	box := servertest.MustCreate(t, c, sandboxes.CreateRequest{Timeout: time.Minute, Secure: true})
	signed := types.SignedURL{Path: "f", Operation: "read", Of: box.ID}
	signed.Signature = signed.Sign(c.Routing.AccessToken(box))
	c.Restart(t, nil)
	if id, _, err := c.Routing.SandboxBySignature(t.Context(), signed); err != nil || id != box.ID {
		t.Errorf("found %q, %v", id, err)
	}
	c.Restart(t, nil)
	c.Agents.Set(c.Node.ID, nil)
	if _, _, err := c.Routing.SandboxBySignature(t.Context(), signed); !errors.Is(err, errdefs.ErrUnavailable) {
		t.Errorf("while the node is unreachable: %v, want ErrUnavailable", err)
	}
}

// TestForksHaveOwnTokens checks that a node cannot derive the client token of a fork.
func TestForksHaveOwnTokens(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	box := servertest.MustCreate(t, c, sandboxes.CreateRequest{Timeout: time.Minute, Secure: true})
	forks, err := c.Sandboxes.Fork(t.Context(), box.ID, sandboxes.ForkRequest{Count: 2, Timeout: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range forks {
		token := c.Routing.AccessToken(f.Sandbox)
		if f.Err != nil || token == types.AccessToken(c.Routing.Secret, f.Sandbox.ID) || token == c.Routing.AgentToken(f.Sandbox) {
			t.Errorf("fork %s: a node knows its client token (error: %v)", f.Sandbox.ID, f.Err)
		}
	}
}
