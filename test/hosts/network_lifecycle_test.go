package hosts_test

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// execIn runs a script in a sandbox and returns its output. A failure of the script ends the test.
func execIn(t *testing.T, c *harness.Cluster, id, script string) string {
	t.Helper()
	out, code := c.Server.CLI(t.Context(), "sandbox", "exec", id, script)
	if code != 0 {
		t.Fatalf("%s in sandbox %s: exit code %d, %s", script, id, code, out)
	}
	return out
}

// getOK is a script that requests /ok from a workload, with a single connection attempt.
func getOK(host, port string) string {
	return fmt.Sprintf(`exec 3<>/dev/tcp/%s/%s && printf 'GET /ok HTTP/1.0\r\n\r\n' >&3 && cat <&3`, host, port)
}

// awaitState waits until a sandbox is in the state.
func awaitState(c *harness.Cluster, id, state string) {
	c.Wait("sandbox "+id+" to be "+state, func(ctx context.Context) bool {
		s, err := c.Client().GetSandbox(ctx, id)
		return err == nil && s.State == state
	})
}

// bindsOwnName checks that a server can listen on each name of its sandbox, and that a peer reaches it there after a pause.
func bindsOwnName(t *testing.T, c *harness.Cluster, db, peer client.Sandbox) {
	t.Helper()
	listen := func(host, port string) {
		if _, err := ask(t.Context(), c.Server, db.ID, "/listen?at="+host+":"+port); err != nil {
			t.Fatalf("listen on %s: %v", host, err)
		}
	}
	listen("db", "9001")
	listen(db.ID, "9002") // its host name
	if _, err := c.Client().PauseSandbox(t.Context(), db.ID, ""); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Client().ResumeSandbox(t.Context(), db.ID, client.ResumeSandboxRequest{TimeoutSeconds: 900}); err != nil {
		t.Fatal(err)
	}
	if out := execIn(t, c, db.ID, getOK(db.ID, "9002")); !strings.HasSuffix(out, "ok") {
		t.Errorf("request to the sandbox's own host name: %q", out)
	}
	for _, port := range []string{"9001", "9002"} {
		if out := execIn(t, c, peer.ID, getOK(db.NetworkAddress, port)); !strings.HasSuffix(out, "ok") {
			t.Errorf("port %s: %q", port, out)
		}
	}
}

// sleepsAndWakes checks that traffic from its network keeps a sandbox from its idle timeout, and resumes it after that.
func sleepsAndWakes(t *testing.T, c *harness.Cluster, peers ...client.Sandbox) {
	t.Helper()
	cache, err := c.Client().CreateSandbox(t.Context(), client.CreateSandboxRequest{
		TimeoutSeconds: 900, IdleTimeout: true, AutoPause: true, AutoResume: true,
		Metadata: map[string]string{"cloister.dev/network": "backend", "cloister.dev/name": "cache"},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = c.Client().KillSandbox(t.Context(), cache.ID) }()
	work(t, c, c.Server, cache.ID)
	// The peer's one connection lasts for three timeouts. A pause would end it.
	execIn(t, c, peers[0].ID, `exec 3<>/dev/tcp/`+cache.NetworkAddress+`/`+workloadPort+`; printf 'GET /ticks HTTP/1.0\r\n\r\n' >&3
		(head -n 120 <&3 >/tmp/ticks; echo done >>/tmp/ticks) >/dev/null 2>&1 &`)
	if _, err := c.Client().SetSandboxTimeout(t.Context(), cache.ID, client.SetTimeoutRequest{TimeoutSeconds: 2}); err != nil {
		t.Fatal(err)
	}
	for _, peer := range peers {
		awaitState(c, cache.ID, "paused")
		if out := execIn(t, c, peers[0].ID, "cat /tmp/ticks"); strings.Count(out, "\n") != 121 {
			t.Fatalf("paused while a peer was reading from it: the peer has %d of 120 lines", strings.Count(out, "\n"))
		}
		c.Wait("the name of the paused sandbox", func(ctx context.Context) bool { // the server notifies the nodes shortly after the pause
			out, _ := c.Machine(peer.NodeID).CLI(ctx, "status", "--dns")
			return strings.Contains(out, cache.NetworkAddress)
		})
		if out := execIn(t, c, peer.ID, getOK("cache", workloadPort)); !strings.HasSuffix(out, "ok") {
			t.Errorf("request that resumes the sandbox: %q", out)
		}
	}
}

// announcesAddress checks that each way in which a program finds its own address yields the one at which a peer reaches it.
func announcesAddress(t *testing.T, c *harness.Cluster, s, peer client.Sandbox) {
	t.Helper()
	want := strings.Repeat(s.NetworkAddress+" ", 4)
	if got, err := ask(t.Context(), c.Server, s.ID, "/addresses?peer="+peer.NetworkAddress); err != nil || strings.TrimSpace(got)+" " != want {
		t.Errorf("addresses of eth0, the host name, the DNS name and a socket: got %q, %v; want %q", got, err, want)
	}
	c.Wait("a response at that address", func(ctx context.Context) bool { _, ok := fetch(ctx, c, peer.ID, s.NetworkAddress); return ok })
}

// forkHasOwnAddress requires the listeners of bindsOwnName.
func forkHasOwnAddress(t *testing.T, c *harness.Cluster, db, peer client.Sandbox) {
	t.Helper()
	out, _ := c.Server.CLI(t.Context(), "sandbox", "fork", db.ID)
	fork, err := c.Client().GetSandbox(t.Context(), strings.TrimSpace(out))
	if err != nil || fork.NetworkAddress == db.NetworkAddress {
		t.Fatalf("fork %s has the address %s: %v", out, fork.NetworkAddress, err)
	}
	defer func() { _ = c.Client().KillSandbox(t.Context(), fork.ID) }()
	announcesAddress(t, c, fork, peer)
	execIn(t, c, peer.ID, getOK(fork.NetworkAddress, "9001"))
}

// warmMember creates sandboxes in a network until one comes from the warm pool.
func warmMember(t *testing.T, c *harness.Cluster, m *harness.Machine, network, name string) (s client.Sandbox) {
	t.Helper()
	c.Wait("a member from the warm pool", func(ctx context.Context) bool {
		s = inNetwork(t, c, m, network, name)
		if out, _ := c.Server.CLI(ctx, "sandbox", "logs", s.ID); strings.Contains(out, "claimed from the warm pool") {
			return true
		}
		if err := c.Client().KillSandbox(t.Context(), s.ID); err != nil {
			t.Fatal(err)
		}
		return false
	})
	return s
}
