package hosts_test

import (
	"context"
	"strings"
	"syscall"
	"testing"

	"github.com/cloister-dev/cloister/test/harness"
)

// TestNetworkWithoutDaemon stops a node's daemon until the node is marked down. Its sandboxes must stay reachable by address and name, and
// must still resolve other sandboxes.
func TestNetworkWithoutDaemon(t *testing.T) {
	c := harness.NewCluster(t, harness.Shape{Nodes: 2, Programs: []string{workloadDir}, Flags: fastFailureFlags()})
	stops, stays := c.Nodes[0], c.Nodes[1]
	if out, code := c.Server.CLI(t.Context(), "network", "create", "backend"); code != 0 {
		t.Fatalf("network create: exit code %d, %s", code, out)
	}
	db, far := inNetwork(t, c, stops, "backend", "db"), inNetwork(t, c, stays, "backend", "far")
	for _, id := range []string{db.ID, far.ID} {
		work(t, c, c.Server, id)
	}
	reached := func(ctx context.Context) bool { _, ok := fetch(ctx, c, far.ID, "db"); return ok }
	c.Wait("a response", reached)
	// Commands cannot run without the node's daemon, so the sandbox probes in a background loop and logs the results.
	const asks = `(while :; do if (exec 3<>/dev/tcp/far/` + workloadPort + `) 2>/dev/null; then echo found; else echo missed; fi >> /tmp/asked; sleep 0.1; done) > /dev/null 2>&1 &`
	if out, code := c.Server.CLI(t.Context(), "sandbox", "exec", db.ID, asks); code != 0 {
		t.Fatalf("start the probe loop: exit code %d, %s", code, out)
	}
	counted := func(ctx context.Context) (found, missed int) {
		out, _ := c.Server.CLI(ctx, "sandbox", "exec", db.ID, "cat /tmp/asked")
		return strings.Count(out, "found"), strings.Count(out, "missed")
	}
	c.Wait("one sandbox to find the other", func(ctx context.Context) bool { found, _ := counted(ctx); return found > 0 })
	before, _ := counted(t.Context())

	stops.Signal(syscall.SIGTERM)
	down := func(ctx context.Context) bool { return nodeState(ctx, c, stops) == "down" }
	c.Wait("the node to be down", down)
	for _, host := range []string{"db", db.NetworkAddress} {
		if out, ok := fetchOnce(t.Context(), c, far.ID, host); !ok {
			t.Errorf("%s is unreachable while its node's daemon is down: %s", host, out)
		}
	}
	if out, code := c.Server.CLI(t.Context(), "network", "show", "backend"); code != 0 || !strings.Contains(out, stops.Name+", unreachable") {
		t.Errorf("network show: exit code %d\n%s", code, out)
	}
	c.Server.Signal(syscall.SIGTERM) // the restarted server has no report from the node
	c.Server.Again()
	c.Wait("the node to be down again, and the other to be ready", func(ctx context.Context) bool { return down(ctx) && nodeState(ctx, c, stays) == "ready" })
	c.Wait("a response with another server", reached)
	stops.Again()
	c.Wait("the node to be back", func(ctx context.Context) bool { return nodeState(ctx, c, stops) == "ready" })
	const moment = 3 // probes that may fail while the new daemon takes over
	found, missed := counted(t.Context())
	if found < before+10 || missed > moment {
		t.Errorf("while the daemon was down, %d probes from its sandbox succeeded and %d failed", found-before, missed)
	}
	c.Wait("a final response", reached)
}
