package hosts_test

import (
	"context"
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
