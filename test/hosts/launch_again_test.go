package hosts_test

import (
	"context"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/test/harness"
)

// TestLaunchedAgain removes a host from its cluster and launches it again, both while its daemon runs and after a stop. It also changes the
// host's address.
func TestLaunchedAgain(t *testing.T) {
	lab := harness.NewLab(t)
	one, two := lab.Machine("one"), lab.Machine("two")
	c := harness.Gather(t, lab, one, two)
	settings := fastFailureFlags("--base-sources", "dir:"+harness.Tree(t), "--token", testLaunchToken, "--servers", "1", "--id")
	if out, code := one.Launch(t.Context(), append(settings, "1")...); code != 0 {
		t.Fatalf("launch: exit code %d, %s", code, out)
	}
	launch := func(want string) {
		t.Helper()
		if out, code := two.Launch(t.Context(), append(settings, "2", one.Addr.String())...); code != 0 || !strings.Contains(out, want) || strings.Contains(out, "rejects this host") {
			t.Fatalf("launch: exit code %d, %s; want %q", code, out, want)
		}
		c.Wait("the host to be registered as exactly one node", func(ctx context.Context) bool {
			knows := localHostOf(ctx, one)
			return nodeState(ctx, c, two) == "ready" && len(knows.Peers) == 1 && peers(&knows) == 1
		})
	}
	remove := func() {
		t.Helper()
		if out, code := try(t, one, "node", "rm", two.Name, "--force"); code != 0 {
			t.Fatalf("node rm: exit code %d, %s", code, out)
		}
	}
	launch("is ready")
	launch("already running")
	remove()
	launch("rejoined the cluster")
	sandboxWith(t, c, two, nil)
	if out, code := two.CLI(t.Context(), "down"); code != 0 {
		t.Fatalf("down: exit code %d, %s", code, out)
	}
	remove() // before the node is marked down
	launch("is ready")

	const next = "10.99.0.177"
	if out, code := two.Run(t.Context(), "sh", "-c", "ip addr del "+two.Addr.String()+"/24 dev eth0 && ip addr add "+next+"/24 dev eth0"); code != 0 {
		t.Fatalf("change the address: exit code %d, %s", code, out)
	}
	c.Wait("peers to learn the host's new address", func(ctx context.Context) bool {
		n, err := c.Node(ctx, two)
		knows := localHostOf(ctx, one)
		return err == nil && strings.HasPrefix(n.Address, next+":") && len(knows.Peers) == 1 && strings.HasPrefix(knows.Peers[0].Address, next+":") && peers(&knows) == 1
	})

	// With --replace-token, the removed host's disk and the old token no longer admit it.
	if out, code := two.CLI(t.Context(), "down"); code != 0 {
		t.Fatalf("down: exit code %d, %s", code, out)
	}
	if out, code := try(t, one, "node", "rm", two.Name, "--force", "--replace-token"); code != 0 || !strings.Contains(out, "launch token replaced") {
		t.Fatalf("node rm --replace-token: exit code %d, %s", code, out)
	}
	if out, _ := two.Launch(t.Context(), append(settings, "2", one.Addr.String())...); strings.Contains(out, "is ready") {
		t.Errorf("the removed host joined with the old token: %s", out)
	}
	if nodes, err := c.Client().ListNodes(t.Context()); err != nil || len(nodes) != 1 {
		t.Errorf("%d nodes, %v; want only the server's", len(nodes), err)
	}
}
