package networks_test

import (
	"testing"

	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// TestPrefixOfFailedWriteStaysReserved checks that a prefix that may be in one node's record is not allocated to another node.
func TestPrefixOfFailedWriteStaysReserved(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	c.Records.FailWrites("network-nodes/"+string(c.Node.ID), true)
	create := func(name string) {
		t.Helper()
		if _, err := c.Networks.Create(t.Context(), name, ""); err != nil {
			t.Fatal(err)
		}
	}
	create("x")
	if got := c.Node.NetworkConfig().GetPrefixes(); len(got) > 0 {
		t.Errorf("the node received %v, which may not be stored", got)
	}
	if _, err := c.Networks.AllocateVMAddress(t.Context(), "x", nil); err != nil {
		t.Fatal(err)
	}
	stored, err := c.Records.NetworkNodes(t.Context())
	if err != nil || len(stored) != 2 || stored[0].Prefixes[0].Overlaps(stored[1].Prefixes[0]) {
		t.Fatalf("stored %+v, %v; want two different prefixes", stored, err)
	}
	c.Records.Heal()
	create("y")
	if got := c.Node.NetworkConfig().GetPrefixes(); len(got) != 1 || got[0] != "10.176.0.0/22" {
		t.Errorf("after a retry the node has %v, want the reserved prefix", got)
	}
}
