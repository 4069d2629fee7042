package hosts_test

import (
	"context"
	"strings"
	"testing"
)

// TestNewClusterChoosesOverlayRange launches two servers and a node on hosts with addresses in the default range.
func TestNewClusterChoosesOverlayRange(t *testing.T) {
	l := newLaunchLab(t, "one", "two", "unused", "four")
	for _, id := range []int{1, 2, 4} {
		m := l.hosts[id-1]
		out, code := m.Run(t.Context(), "ip", "address", "add", "10.186.0.2/32", "dev", "lo")
		hasAll(t, out, code, 0)
		l.launch(id, l.Server.Addr.String())
		if out, _ = try(t, m, "doctor"); strings.Contains(out, "overlay-range") {
			t.Fatalf("doctor on host %d:\n%s", id, out)
		}
		l.Wait("addresses from the chosen range", func(ctx context.Context) bool {
			out, _ := m.CLI(ctx, "status", "--ipam")
			return strings.Contains(out, "10.112.0.0/12")
		})
	}
	if names := serverNames(t, l.Cluster); len(names) != 2 {
		t.Errorf("servers: %q; want two", names)
	}
	l.run(1, "network", "create", "lab")
	hasAll(t, l.run(1, "sandbox", "create", "--network", "lab", "-o", "json"), 0, 0, `"network_address": "10.1`)
}
