package hosts_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/test/harness"
)

// TestForwardingIsRestored disables forwarding on a host with a sandbox whose own link must not forward.
func TestForwardingIsRestored(t *testing.T) {
	c := harness.NewCluster(t, harness.Shape{AllInOne: true})
	m := c.Server
	if _, code := m.CLI(t.Context(), "sandbox", "create", "--timeout", "1h", "--no-internet", "--allow-out", "example.test"); code != 0 {
		t.Fatalf("sandbox create: exit code %d", code)
	}
	disabled := func(ctx context.Context) string {
		out, _ := m.Run(ctx, "sh", "-c", "cd /proc/sys/net/ipv4; grep -l 0 ip_forward conf/*/forwarding")
		return out
	}
	sealed := disabled(t.Context())
	if !strings.HasPrefix(sealed, "conf/clo") {
		t.Fatalf("forwarding is off in %q, want the sandbox's link", sealed)
	}

	if _, code := m.Run(t.Context(), "sh", "-c", "echo 0 > /proc/sys/net/ipv4/ip_forward"); code != 0 {
		t.Fatalf("disable forwarding: exit code %d", code)
	}
	c.Wait("forwarding on all other links", func(ctx context.Context) bool { return disabled(ctx) == sealed })
}

func TestSmokeFailsWhileFirewallDrops(t *testing.T) {
	c := harness.NewCluster(t, harness.Shape{Nodes: 1})
	node := c.Nodes[0]
	for _, step := range []struct {
		policy string
		code   int
	}{{"DROP", 1}, {"ACCEPT", 0}} {
		node.Run(t.Context(), "iptables-nft", "-P", "FORWARD", step.policy)
		reports := func(ctx context.Context, m *harness.Machine, code int, args ...string) error {
			out, got := m.CLI(ctx, args...)
			if got != code || strings.Contains(out, "-i clo+ -j ACCEPT") != (step.policy == "DROP") {
				return fmt.Errorf("policy %s: %s on %s: exit code %d\n%s", step.policy, args, m.Name, got, out)
			}
			return nil
		}
		if err := reports(t.Context(), node, step.code, "smoke"); err != nil { // without a delay
			t.Fatal(err)
		}
		c.Wait("the node's report", func(ctx context.Context) bool {
			n, err := c.Node(ctx, node)
			return err == nil && len(n.Problems) == step.code
		})
		harness.Eventually(t, func(ctx context.Context) error {
			return errors.Join(reports(ctx, c.Server, step.code, "smoke"), reports(ctx, c.Server, 0, "node", "show", node.Name))
		})
	}
}
