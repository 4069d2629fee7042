package hosts_test

import (
	"context"
	"io"
	"net"
	"net/http"
	"os"
	"testing"

	"github.com/cloister-dev/cloister/test/harness"
)

// TestOutboundRulesAcrossReleases checks the address rules of running sandboxes after an upgrade of their node, a crash and a rollback.
// Two sandboxes have equal rules.
func TestOutboundRulesAcrossReleases(t *testing.T) {
	old := harness.Release(t, harness.LastRelease())
	c := harness.NewCluster(t, harness.Shape{Nodes: 1, Tree: harness.TinyTree(t, "curl"), Program: old, Flags: []string{"--network-deny="}})
	node, site := c.Nodes[0], c.Server.Addr.String()
	web := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "reached") })}
	t.Cleanup(func() { _ = web.Close() })
	l := persist(t, func(ctx context.Context) (net.Listener, error) { return c.Server.Listen(ctx, ":18001") })
	go func() { _ = web.Serve(l) }()
	const refused = "7" // curl's exit code
	start := func(flags ...string) string {
		return cliOn(t, c.Server, append([]string{"sandbox", "create", "--timeout", "1h"}, flags...)...)
	}
	want := map[string]string{
		start("--deny-out", site): refused, start("--deny-out", site): refused,
		start("--deny-out", "192.0.2.7"): "reached", start("--no-internet", "--allow-out", site): "reached",
		start("--no-internet", "--allow-out", "192.0.2.7"): refused,
	}
	check := func(when string) {
		t.Helper()
		for id, want := range want {
			if got := cliOn(t, c.Server, "sandbox", "exec", id, "curl -sm 20 "+site+":18001 || echo $?"); got != want {
				t.Errorf("%s, sandbox %s printed %q, want %q", when, id, got, want)
			}
		}
	}
	restart := func(program string, by os.Signal) {
		node.Signal(by)
		node.Use(program)
		node.Again()
		c.Wait("the node", func(ctx context.Context) bool { return nodeState(ctx, c, node) == "ready" })
	}
	check("before the upgrade")
	restart(harness.Binary(t), os.Interrupt)
	want[start("--deny-out", site)], want[start("--deny-out", "192.0.2.7")] = refused, "reached"
	check("after the upgrade")
	restart(harness.Binary(t), os.Kill)
	check("after a crash")
	restart(old, os.Interrupt)
	check("after the rollback")
}
