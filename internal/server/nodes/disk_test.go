package nodes_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// TestNodeDiskPressure checks that a node with disk pressure receives no sandboxes, and that its start and end each emit one event.
func TestNodeDiskPressure(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	servertest.RefuseAtOnce(t, c)
	say := func(why string) {
		t.Helper()
		c.Node.DiskPressure = why
		for range 2 {
			if err := c.Report(t, c.Node, false); err != nil {
				t.Fatal(err)
			}
		}
	}
	say("1GiB free where 5GiB are kept")
	if _, err := c.Sandboxes.Create(t.Context(), servertest.MinuteRequest()); !errors.Is(err, errdefs.ErrExhausted) || !strings.Contains(err.Error(), "disk pressure: 1GiB free") {
		t.Errorf("create: %v", err)
	}
	if n, err := c.Nodes.GetNode(t.Context(), "aaaaaa"); err != nil || n.DiskPressure == "" {
		t.Errorf("node: %+v, %v", n, err)
	}
	say("")
	servertest.MustCreate(t, c, servertest.MinuteRequest())
	for _, kind := range []string{"node_disk_pressure", "node_disk_room"} {
		if all, err := c.Cluster.Events(t.Context(), cluster.EventQuery{Type: kind, Limit: 9}); err != nil || len(all) != 1 {
			t.Errorf("%s: %d events, %v; want 1", kind, len(all), err)
		}
	}
}
