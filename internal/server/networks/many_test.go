package networks_test

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/polltest"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// TestManyNodes runs more than 200 nodes. Each learns only the peers that it needs, the server warns before the range is full, and a larger
// range works.
func TestManyNodes(t *testing.T) {
	const many = 230 // the range has 256 prefixes
	within := func(text string) func(*server.Config) {
		return func(cfg *server.Config) {
			cfg.NetworkRange, cfg.NetworksPreallocate = netip.MustParsePrefix(text), true
		}
	}
	c := servertest.NewCluster(t, within("10.176.0.0/20"))
	all := []*servertest.Node{c.Node}
	join := func(count int) {
		for len(all) < count {
			n := servertest.NewNode(types.NodeID(fmt.Sprintf("n%05d", len(all))))
			c.Join(t, n)
			all = append(all, n)
		}
	}
	join(many / 2)
	run(t, c)
	parts := func() map[netip.Prefix]*servertest.Node {
		out := make(map[netip.Prefix]*servertest.Node)
		for _, n := range all {
			for _, p := range n.NetworkConfig().GetPrefixes() {
				out[netip.MustParsePrefix(p)] = n
			}
		}
		return out
	}
	polltest.Until(t, "half of them have addresses", func() bool { return len(parts()) == len(all) })
	if text := c.Networks.RangeWarning(); text != "" {
		t.Errorf("with half of the range left: %s", text)
	}
	join(many)
	polltest.Until(t, "all have addresses", func() bool { return len(parts()) == len(all) })
	polltest.Until(t, "a warning", func() bool {
		told, err := c.Cluster.Events(t.Context(), cluster.EventQuery{Type: "networks_filling", Limit: 10})
		return err == nil && len(told) == 1 && strings.Contains(told[0].Message, "% of overlay-range 10.176.0.0/20") && c.Networks.RangeWarning() != ""
	})
	if _, err := c.Networks.Create(t.Context(), "x", ""); err != nil {
		t.Fatal(err)
	}
	for _, n := range all[100:103] {
		boxOn(t, c, n, "x")
	}
	polltest.Until(t, "three nodes to discover each other", func() bool {
		for _, n := range all[100:103] {
			if len(n.NetworkConfig().GetPeers()) != 2 {
				return false
			}
		}
		return true
	})
	if got := len(all[99].NetworkConfig().GetPeers()); got != 0 {
		t.Errorf("node without networked sandboxes received %d peers", got)
	}

	c.Restart(t, within("10.176.0.0/12"))
	for _, n := range all {
		c.Join(t, n)
	}
	join(many + 1)
	run(t, c)
	polltest.Until(t, "a new node to have addresses", func() bool { return len(all[many].NetworkConfig().GetPrefixes()) == 1 })
	last := netip.MustParsePrefix(all[many].NetworkConfig().GetPrefixes()[0])
	for p, n := range parts() {
		if n != all[many] && p.Overlaps(last) {
			t.Errorf("in a larger range, a new node has %s, and another %s", last, p)
		}
	}
	if text := c.Networks.RangeWarning(); text != "" {
		t.Errorf("in a larger range: %s", text)
	}
}
