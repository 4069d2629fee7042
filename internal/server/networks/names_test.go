package networks_test

import (
	"errors"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/polltest"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// TestNodesGetCustomNames checks that nodes learn the custom DNS names of their sandboxes' networks.
func TestNodesGetCustomNames(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	run(t, c)
	for _, name := range []string{"x", "y"} {
		if _, err := c.Networks.Create(t.Context(), name, ""); err != nil {
			t.Fatal(err)
		}
		if _, err := c.Networks.SetNames(t.Context(), name, map[string]string{"mirror": "192.0.2.7", "old-" + name: "192.0.2.8"}); err != nil {
			t.Fatal(err)
		}
	}
	boxOn(t, c, c.Node, "x")
	polltest.Until(t, "the node knows the names", func() bool { return len(c.Node.NetworkConfig().GetNames()) == 2 })
	if n := c.Node.NetworkConfig().GetNames()[0]; n.GetNetwork() != "x" || n.GetName() != "mirror" || n.GetAddress() != "192.0.2.7" {
		t.Errorf("node received name %v", n)
	}
	if n, err := c.Networks.SetNames(t.Context(), "x", map[string]string{"old-x": ""}); err != nil || len(n.Names) != 1 {
		t.Errorf("names after deleting one: %v, %v", n.Names, err)
	}
	polltest.Until(t, "the node to drop the name", func() bool { return len(c.Node.NetworkConfig().GetNames()) == 1 })
	for what, tc := range map[string]struct {
		network, name, address string
		want                   error
	}{
		"a name with a dot": {"x", "a.b", "192.0.2.7", errdefs.ErrInvalid}, "no address": {"x", "a", "host", errdefs.ErrInvalid}, "IPv6": {"x", "a", "2001:db8::1", errdefs.ErrInvalid},
		"unknown network": {"z", "a", "192.0.2.7", errdefs.ErrNotFound}, "unknown name": {"x", "a", "", errdefs.ErrNotFound},
	} {
		if _, err := c.Networks.SetNames(t.Context(), tc.network, map[string]string{tc.name: tc.address}); !errors.Is(err, tc.want) {
			t.Errorf("%s: %v; want %v", what, err, tc.want)
		}
	}
}

// TestEagerPrefixes checks that a node can get a prefix before any network exists.
func TestEagerPrefixes(t *testing.T) {
	c := servertest.NewCluster(t, func(cfg *server.Config) { cfg.NetworksPreallocate = true })
	run(t, c)
	polltest.Until(t, "the node has addresses", func() bool { return len(c.Node.NetworkConfig().GetPrefixes()) == 1 })
}
