package networks_test

import (
	"errors"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/polltest"
	"github.com/cloister-dev/cloister/internal/server/networks"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// TestExpose checks that the nodes of a network and the hosts that it is exposed to learn of each other and of exposed ports, until they
// are hidden.
func TestExpose(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	one, two := c.Node, servertest.NewNode("bbbbbb")
	two.Address = "192.0.2.8:3004"
	c.Join(t, two)
	run(t, c)
	if _, err := c.Networks.Create(t.Context(), "x", ""); err != nil {
		t.Fatal(err)
	}
	b := boxOn(t, c, one, "x")
	n, err := c.Networks.Expose(t.Context(), "x", networks.Exposure{Expose: []string{"bbbbbb", "192.0.2.7:5432", "192.0.2.7:5432"}})
	if err != nil || len(n.Reached) != 1 || !n.Reached[0].Address.IsValid() || len(n.Openings) != 1 {
		t.Fatalf("exposed: %+v, %v", n, err)
	}
	polltest.Until(t, "both nodes know", func() bool {
		return len(one.NetworkConfig().GetMachines()) == 1 && len(one.NetworkConfig().GetOpenings()) == 1 && len(one.NetworkConfig().GetPeers()) == 1 &&
			len(two.NetworkConfig().GetMachines()) == 1 && len(two.NetworkConfig().GetMembers()) == 1 && len(two.NetworkConfig().GetPeers()) == 1
	})
	if m := one.NetworkConfig().GetMachines()[0]; m.GetNodeId() != "bbbbbb" || m.GetAddress() != n.Reached[0].Address.String() || m.GetAddress() == b.Address {
		t.Errorf("sandbox's node received host %v", m)
	}
	for _, bad := range []struct {
		change networks.Exposure
		want   error
	}{
		{networks.Exposure{Expose: []string{"cccccc"}}, errdefs.ErrNotFound},
		{networks.Exposure{Expose: []string{"192.0.2.7:none"}}, errdefs.ErrInvalid},
		{networks.Exposure{Expose: []string{b.Address + ":80"}}, errdefs.ErrInvalid},
		{networks.Exposure{Expose: []string{"169.254.169.254:80"}}, errdefs.ErrDenied},
		{networks.Exposure{Hide: []string{"192.0.2.8:5432"}}, errdefs.ErrNotFound},
	} {
		if _, err := c.Networks.Expose(t.Context(), "x", bad.change); !errors.Is(err, bad.want) {
			t.Errorf("%+v: %v; want %v", bad.change, err, bad.want)
		}
	}
	n, err = c.Networks.Expose(t.Context(), "x", networks.Exposure{Expose: []string{"192.0.2.8", "NODE-bbbbbb:53/udp"}}) // a node by its address, and one of its ports by its name
	if err != nil || len(n.Reached) != 1 || len(n.Openings) != 2 || n.Openings[1].String() != "192.0.2.8:53/udp" {
		t.Fatalf("exposed: %+v, %v", n, err)
	}
	if _, err := c.Networks.Expose(t.Context(), "x", networks.Exposure{Hide: []string{"bbbbbb", "192.0.2.7:5432", "bbbbbb:53/udp"}}); err != nil {
		t.Fatal(err)
	}
	polltest.Until(t, "both nodes to see that the exposure ended", func() bool {
		return len(one.NetworkConfig().GetMachines()) == 0 && len(one.NetworkConfig().GetOpenings()) == 0 && len(two.NetworkConfig().GetMembers()) == 0
	})
}

// TestLinkIsDeletedWithNetwork checks that a later network of the same name does not inherit a link.
func TestLinkIsDeletedWithNetwork(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	for _, name := range []string{"x", "y"} {
		if _, err := c.Networks.Create(t.Context(), name, ""); err != nil {
			t.Fatal(err)
		}
	}
	for to, want := range map[string]error{"network/x": errdefs.ErrInvalid, "network/y": nil, "network/z": errdefs.ErrNotFound} {
		if _, err := c.Networks.Expose(t.Context(), "x", networks.Exposure{Expose: []string{to}}); !errors.Is(err, want) {
			t.Errorf("%s: %v; want %v", to, err, want)
		}
	}
	if err := c.Networks.Remove(t.Context(), "y"); err != nil {
		t.Fatal(err)
	}
	if n, err := c.Networks.Get(t.Context(), "x"); err != nil || len(n.Linked) > 0 {
		t.Errorf("linked with %v, %v", n.Linked, err)
	}
}
