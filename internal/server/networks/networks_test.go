package networks_test

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/polltest"
	"github.com/cloister-dev/cloister/internal/server/nodes"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// run syncs the server's networks to its nodes until the test ends.
func run(t *testing.T, c *servertest.Cluster) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan struct{})
	go func() { defer close(ended); c.Networks.Run(ctx) }()
	t.Cleanup(func() { cancel(); <-ended })
}

// boxOn creates a sandbox on a node.
func boxOn(t *testing.T, c *servertest.Cluster, node *servertest.Node, network string) types.Sandbox {
	t.Helper()
	b, err := c.Sandboxes.Create(t.Context(), sandboxes.CreateRequest{
		Timeout: time.Hour, Metadata: map[string]string{types.KeyNetwork: network, "cloister.dev/node-selector": "cloister.dev/node=" + string(node.ID)},
	})
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// TestNodesGetRemoteMembers checks that each node learns the remote members of its sandboxes' networks, and no others.
func TestNodesGetRemoteMembers(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	one, two := c.Node, servertest.NewNode("bbbbbb")
	c.Join(t, two)
	run(t, c)
	if one.NetworkConfig() != nil {
		t.Error("node received a network configuration although no network exists")
	}
	for _, name := range []string{"x", "y"} {
		if _, err := c.Networks.Create(t.Context(), name, ""); err != nil {
			t.Fatal(err)
		}
	}
	a, b := one.NetworkConfig().GetPrefixes(), two.NetworkConfig().GetPrefixes()
	if len(a) != 1 || len(b) != 1 || netip.MustParsePrefix(a[0]).Overlaps(netip.MustParsePrefix(b[0])) {
		t.Fatalf("prefixes after creating the network: %v and %v; want one per node", a, b)
	}
	here, there := boxOn(t, c, one, "x"), boxOn(t, c, two, "x")
	boxOn(t, c, two, "y")
	polltest.Until(t, "each node knows the other's member", func() bool {
		return len(one.NetworkConfig().GetMembers()) == 1 && len(two.NetworkConfig().GetMembers()) == 1 && len(one.NetworkConfig().GetPeers()) == 1
	})
	if m, p := one.NetworkConfig().GetMembers()[0], one.NetworkConfig().GetPeers()[0]; m.GetSandboxId() != string(there.ID) || m.GetAddress() != there.Address || p.GetNodeId() != "bbbbbb" || string(p.GetPublicKey()) != "key of bbbbbb" {
		t.Errorf("first node received member %v and peer %v", m, p)
	}
	if m := two.NetworkConfig().GetMembers()[0]; m.GetSandboxId() != string(here.ID) {
		t.Errorf("second node received member %v", m)
	}
	if all, err := c.Networks.Connections(t.Context()); err != nil || len(all) != 2 || all[0].From != "aaaaaa" || all[0].To != "bbbbbb" || all[0].Reason != "" {
		t.Errorf("the nodes' connections: %+v, %v", all, err)
	}
	if _, err := c.Sandboxes.Pause(t.Context(), there.ID, types.CheckpointMemory); err != nil {
		t.Fatal(err)
	}
	polltest.Until(t, "the first node to drop the paused member", func() bool { return len(one.NetworkConfig().GetMembers()) == 0 })
	if err := c.Networks.Remove(t.Context(), "x"); !errors.Is(err, errdefs.ErrConflict) {
		t.Errorf("a network with sandboxes in it was removed: %v", err)
	}
}

// TestPrefixesSurviveRestart checks that nodes retain their prefixes when the server restarts.
func TestPrefixesSurviveRestart(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	if _, err := c.Networks.Create(t.Context(), "x", ""); err != nil {
		t.Fatal(err)
	}
	before := c.Node.NetworkConfig().GetPrefixes()
	c.Restart(t, nil)
	next := servertest.NewNode("bbbbbb")
	c.Join(t, next)
	c.Join(t, c.Node)
	run(t, c)
	polltest.Until(t, "a new node has a prefix", func() bool { return len(next.NetworkConfig().GetPrefixes()) == 1 })
	if got := next.NetworkConfig().GetPrefixes()[0]; got == before[0] {
		t.Errorf("prefix %s was allocated to a second node", got)
	}
}

// TestInvalidNetworks checks the errors for invalid networks and memberships.
func TestInvalidNetworks(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	for _, name := range []string{"", "A", "a.b", "-a", "a_b"} {
		if _, err := c.Networks.Create(t.Context(), name, ""); !errors.Is(err, errdefs.ErrInvalid) {
			t.Errorf("network %q: %v", name, err)
		}
	}
	for _, tc := range []struct {
		metadata map[string]string
		want     error
	}{
		{map[string]string{types.KeyNetwork: "none"}, errdefs.ErrNotFound},
		{map[string]string{types.KeyNetwork: ""}, errdefs.ErrInvalid},
		{map[string]string{types.KeyName: "a b"}, errdefs.ErrInvalid},
	} {
		_, err := c.Sandboxes.Create(t.Context(), sandboxes.CreateRequest{Timeout: time.Hour, Metadata: tc.metadata})
		if !errors.Is(err, tc.want) {
			t.Errorf("%v: %v; want %v", tc.metadata, err, tc.want)
		}
	}
}

// TestPrefixesAreReclaimed checks that the prefix of a removed node is reused, but only after a delay.
func TestPrefixesAreReclaimed(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	gone := servertest.NewNode("bbbbbb")
	c.Join(t, gone)
	if _, err := c.Networks.Create(t.Context(), "x", ""); err != nil {
		t.Fatal(err)
	}
	prefix := gone.NetworkConfig().GetPrefixes()[0]
	if _, err := c.Nodes.UpdateNode(t.Context(), "bbbbbb", nodes.NodeChange{Cordoned: new(true)}); err != nil {
		t.Fatal(err)
	}
	if err := c.Nodes.RemoveNode(t.Context(), "bbbbbb", true); err != nil {
		t.Fatal(err)
	}
	now := time.Now()
	for i, tc := range []struct {
		after time.Duration
		again bool
	}{{0, false}, {59 * time.Minute, false}, {time.Hour, true}} {
		if err := c.Networks.Reclaim(t.Context(), now.Add(tc.after)); err != nil {
			t.Fatal(err)
		}
		next := servertest.NewNode(types.NodeID(fmt.Sprintf("cccc%02d", i)))
		c.Join(t, next)
		if _, err := c.Networks.Create(t.Context(), fmt.Sprintf("y%d", i), ""); err != nil {
			t.Fatal(err)
		}
		if got := next.NetworkConfig().GetPrefixes()[0]; (got == prefix) != tc.again {
			t.Errorf("%s after a node was removed, a new one gets %s; the old one had %s", tc.after, got, prefix)
		}
	}
}

// TestVMAddresses allocates more VM addresses than one prefix has. All must be distinct and outside the nodes' prefixes.
func TestVMAddresses(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	if _, err := c.Networks.AllocateVMAddress(t.Context(), "x", nil); !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("without the network: %v", err)
	}
	if _, err := c.Networks.Create(t.Context(), "x", ""); err != nil {
		t.Fatal(err)
	}
	ofNode, given := netip.MustParsePrefix(c.Node.NetworkConfig().GetPrefixes()[0]), make(map[netip.Addr]bool)
	for range 1 << (32 - ofNode.Bits()) {
		a, err := c.Networks.AllocateVMAddress(t.Context(), "x", nil)
		if err != nil || given[a] || ofNode.Contains(a) {
			t.Fatalf("address %s, %v, after %d others", a, err, len(given))
		}
		given[a] = true
	}
}
