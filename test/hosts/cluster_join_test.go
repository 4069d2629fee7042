package hosts_test

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/auth"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/test/harness"
)

// try runs a CLI command on a host and returns its combined output and exit code.
func try(t *testing.T, m *harness.Machine, args ...string) (string, int) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	all := append([]string{"-c", `exec "$0" "$@" 2>&1`, harness.Binary(t), "--data-dir", m.DataDir()}, args...)
	return m.Run(ctx, "sh", all...)
}

// TestClusterJoin covers each reason to reject a join, and hosts that join, rejoin and are removed.
func TestClusterJoin(t *testing.T) {
	c := harness.NewCluster(t, harness.Shape{Nodes: 2, Proxies: 1, Programs: []string{workloadDir}, Flags: fastFailureFlags()})
	at := net.JoinHostPort(c.Server.Addr.String(), "3003")
	fresh, used := c.Token("node"), c.Token("node")
	late := c.Lab.Machine("late")
	late.Start(append([]string{"join", at, "--token", used.Text}, fastFailureFlags()...)...) // with the default heartbeat, this server would mark it unresponsive
	t.Run("refused", func(t *testing.T) { joinsRefused(t, c, used.Text, fresh.Text) })
	t.Run("again", func(t *testing.T) {
		late.Kill()
		late.Again() // the token is used up, but this host is the one that used it
		c.Wait("the node that joined twice", func(ctx context.Context) bool { return nodeState(ctx, c, late) == "ready" })
		out, code := try(t, late, "join", at, "--token", c.Token("proxy").Text, "--role", "proxy", "--detach")
		t.Logf("second identity: %s", out)
		if code == 0 || !strings.Contains(out, "leave") {
			t.Errorf("join with a second identity: exit code %d, %q; want an error with a remedy", code, out)
		}
		if out, code = try(t, late, "join", at, "--token", used.Text, "--name", "another", "--detach"); code == 0 || !strings.Contains(out, "has joined as node late") {
			t.Errorf("rejoin under another name: exit code %d, %q", code, out)
		}
		if out, code = try(t, late, "join", at, "--token", used.Text); code != 0 || !strings.Contains(out, "already node") {
			t.Errorf("rejoin while the daemon runs: exit code %d, %q", code, out)
		}
	})
	t.Run("interrupted", func(t *testing.T) { interruptedJoin(t, c, at, fresh.Text) })
	t.Run("purged", func(t *testing.T) { purgeRefused(t, c, c.Nodes[0]) })
	t.Run("without its disk", func(t *testing.T) { withoutDisk(t, c, c.Nodes[1]) })
	t.Run("removed", func(t *testing.T) { removed(t, c, late) })
	t.Run("by a leaked key", func(t *testing.T) { joinedByLeakedKey(t, c, c.Lab.Machine("leaky")) })
}

// joinsRefused checks that the error of each rejected join states the cause and the remedy.
func joinsRefused(t *testing.T, c *harness.Cluster, used, fresh string) {
	t.Helper()
	revoked, short := c.Token("node"), c.Token("node", "--ttl", "1s")
	if out, code := c.Server.CLI(t.Context(), "token", "revoke", revoked.ID); code != 0 {
		t.Fatalf("revoke: %s", out)
	}
	at, stranger := net.JoinHostPort(c.Server.Addr.String(), "3003"), c.Lab.Machine("stranger")
	otherAuthority, otherID := strings.Split(fresh, "."), strings.Split(fresh, ".")
	otherAuthority[1] = strings.Repeat("0", len(otherAuthority[1]))
	otherID[2] = strings.Repeat("0", len(otherID[2]))
	c.Wait("the token to expire", func(context.Context) bool { return time.Now().After(short.ExpiresAt) })
	for _, tc := range []struct {
		name, at, token, want string
		more                  []string
	}{
		{"other authority", at, strings.Join(otherAuthority, "."), "does not belong to the join token's cluster", nil},
		{"unknown", at, strings.Join(otherID, "."), "does not exist", nil},
		{"used up", at, used, "is used up: it admitted node/", nil},
		{"revoked", at, revoked.Text, "was revoked on", nil},
		{"expired", at, short.Text, "expired on", nil},
		{"another role", at, c.Token("proxy").Text, "is for a proxy, not for a node", nil},
		{"not a token", at, "v1.nothing", "token", nil},
		{"another secret", at, fresh[:len(fresh)-12] + "000000000000", "its secret is wrong", nil},
		{"name already taken", at, fresh, ", which is ready; choose another with --node-name", []string{"--name", c.Nodes[0].Name}},
		{"server", at, fresh, "is for a node, not for a server", []string{"--role", "server"}},
		{"connection refused", net.JoinHostPort(c.Server.Addr.String(), "9"), fresh, "cannot connect", nil},
	} {
		out, code := try(t, stranger, append([]string{"join", tc.at, "--token", tc.token, "--detach"}, tc.more...)...)
		t.Logf("%s: %s", tc.name, out)
		if code == 0 || !strings.Contains(out, tc.want) {
			t.Errorf("%s: exit code %d, %q; want %q in it", tc.name, code, out, tc.want)
		}
	}
	if out, code := c.Server.CLI(t.Context(), "token", "ls"); code != 0 || !strings.Contains(out, "expired") || !strings.Contains(out, "revoked") {
		t.Errorf("token ls: exit code %d\n%s", code, out)
	}
}

// purgeRefused checks that purging a server with members, or a node with running sandboxes, fails unless it is forced.
func purgeRefused(t *testing.T, c *harness.Cluster, m *harness.Machine) {
	t.Helper()
	s := sandboxOn(t, c, m)
	if out, code := try(t, c.Server, "down", "--purge"); code == 0 || !strings.Contains(out, "node "+m.Name) {
		t.Errorf("purge of a server with members: exit code %d, %s; want them named", code, out)
	}
	if out, code := try(t, m, "down", "--purge"); code == 0 || !strings.Contains(out, "has 1 sandboxes") {
		t.Errorf("purge of a node with sandboxes: exit code %d, %s; want it rejected", code, out)
	}
	if err := c.Client().KillSandbox(t.Context(), s.ID); err != nil {
		t.Error(err)
	}
}

// withoutDisk rejoins a host that lost its disk. It becomes a new node with the old name, which the operator or the token must allow. Its
// paused sandboxes resume on other nodes.
func withoutDisk(t *testing.T, c *harness.Cluster, m *harness.Machine) {
	t.Helper()
	paused, before := sandboxOn(t, c, m), mustNode(t, c, m)
	if _, err := c.Client().PauseSandbox(t.Context(), paused.ID, ""); err != nil {
		t.Fatal(err)
	}
	c.Wait("a copy of the paused sandbox", func(context.Context) bool { return hasReplica(t, c, paused.ID) })
	m.Kill()
	if err := os.RemoveAll(filepath.Join(m.DataDir(), "identity")); err != nil { // a lost disk does not leave the cluster cleanly
		t.Fatal(err)
	}
	if out, code := m.CLI(t.Context(), "down", "--purge"); code != 0 {
		t.Fatalf("purge: exit code %d, %s", code, out)
	}
	c.Wait("the node to be down", func(ctx context.Context) bool { return nodeState(ctx, c, m) == "down" })
	at := net.JoinHostPort(c.Server.Addr.String(), "3003")
	out, code := try(t, m, "join", at, "--token", c.Token("node").Text, "--name", m.Name, "--detach")
	t.Logf("join after losing the disk: %s", out)
	for _, want := range []string{before.ID, "down since", "cloister node rm " + m.Name, "--replace"} {
		if code == 0 || !strings.Contains(out, want) {
			t.Errorf("join with the name of a node that is down: exit code %d, %q; want %q in it", code, out, want)
		}
	}
	c.Join(m, "node", "--token", c.Token("node", "--replace").Text)
	c.Wait("the new node of that name", func(ctx context.Context) bool { return nodeState(ctx, c, m) == "ready" })
	if now := mustNode(t, c, m); now.ID == before.ID {
		t.Errorf("the host that lost its disk reused node ID %s", now.ID)
	}
	if _, err := c.Client().GetNode(t.Context(), before.ID); err == nil {
		t.Error("the old node still exists")
	}
	got, err := c.Client().GetSandbox(t.Context(), paused.ID)
	if err != nil || got.State != "paused" || got.NodeID == before.ID {
		t.Errorf("the old node's paused sandbox is %s on %s, %v", got.State, got.NodeID, err)
	}
}

// interruptedJoin kills a host while it joins, and checks that a second attempt completes the join.
func interruptedJoin(t *testing.T, c *harness.Cluster, at, token string) {
	t.Helper()
	m := c.Lab.Machine("broken")
	for d := 20 * time.Millisecond; d < 200*time.Millisecond; d *= 2 {
		ctx, cancel := context.WithTimeout(t.Context(), d)
		m.Run(ctx, harness.Binary(t), "--data-dir", m.DataDir(), "join", at, "--token", token, "--node-name", m.Name)
		cancel()
		m.Kill()
	}
	m.Start(append([]string{"join", at, "--token", token}, fastFailureFlags()...)...)
	c.Wait("the node whose join was killed", func(ctx context.Context) bool { return nodeState(ctx, c, m) == "ready" })
	all, err := c.Client().ListNodes(t.Context())
	if err != nil || len(all) != len(c.Nodes)+2 {
		t.Errorf("%d nodes, %v; want %d", len(all), err, len(c.Nodes)+2)
	}
	if id, err := auth.OpenIdentity(filepath.Join(m.DataDir(), "identity")); err != nil || mustNode(t, c, m).ID != id.Member().ID {
		t.Errorf("its identity: %v, %v", id.Member(), err)
	}
	m.Signal(os.Interrupt)
}

// removed removes a node and checks that it is then rejected, also by nodes that it connects to directly.
func removed(t *testing.T, c *harness.Cluster, m *harness.Machine) {
	t.Helper()
	id, err := auth.OpenIdentity(filepath.Join(m.DataDir(), "identity"))
	if err != nil {
		t.Fatal(err)
	}
	c.Wait("the other node's address", func(ctx context.Context) bool {
		n, err := c.Node(ctx, c.Nodes[0])
		return err == nil && n.Address != ""
	})
	before := direct(t, m, mustNode(t, c, c.Nodes[0]), id)
	if err := awaitEnd(before, 300*time.Millisecond); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("a member's connection to a node: %v; want it open", err)
	}
	if out, code := c.Server.CLI(t.Context(), "node", "rm", m.Name, "--force"); code != 0 {
		t.Fatalf("rm: %s", out)
	}
	if err := awaitEnd(before, 10*time.Second); errors.Is(err, os.ErrDeadlineExceeded) {
		t.Error("a removed node's connection to another stays open")
	}
	if err := awaitEnd(direct(t, m, mustNode(t, c, c.Nodes[0]), id), 10*time.Second); errors.Is(err, os.ErrDeadlineExceeded) {
		t.Error("a node accepted a connection from a removed node")
	}
	c.Wait("the removed node to be cut off", func(ctx context.Context) bool {
		st, err := m.Client().GetStatus(ctx)
		return err == nil && st.Member != nil && !st.Member.Connected
	})
	if got := nodeState(t.Context(), c, m); got != "" {
		t.Errorf("the removed node is %q", got)
	}
	rejoinAfterRemoval(t, c, m)
	if out, code := c.Proxies[0].CLI(t.Context(), "leave"); code != 0 {
		t.Errorf("leave: %s", out)
	}
}

// rejoinAfterRemoval rejoins a removed host with new tokens, both while its daemon runs and while it is stopped.
func rejoinAfterRemoval(t *testing.T, c *harness.Cluster, m *harness.Machine) {
	t.Helper()
	at := net.JoinHostPort(c.Server.Addr.String(), "3003")
	c.Wait("the removed node to detect its removal", func(ctx context.Context) bool {
		out, _ := m.CLI(ctx, "status")
		return strings.Contains(out, "removed from the cluster")
	})
	token := c.Token("node").Text
	if out, code := try(t, m, "join", at, "--token", token, "--detach"); code != 0 || !strings.Contains(out, "joined again as node") {
		t.Errorf("rejoin of a removed node while its daemon runs: exit code %d, %q", code, out)
	}
	c.Wait("the rejoined node", func(ctx context.Context) bool { return nodeState(ctx, c, m) == "ready" })
	if out, code := try(t, m, "join", at, "--token", c.Token("node").Text); code != 0 || !strings.Contains(out, "already node") {
		t.Errorf("join of a member with another token: exit code %d, %q", code, out)
	}
	if out, code := c.Server.CLI(t.Context(), "node", "rm", m.Name, "--force"); code != 0 {
		t.Fatalf("rm: %s", out)
	}
	m.Kill()
	m.Start("join", at, "--token", c.Token("node").Text)
	c.Wait("the node to rejoin again", func(ctx context.Context) bool { return nodeState(ctx, c, m) == "ready" })
	if out, code := c.Server.CLI(t.Context(), "node", "rm", m.Name, "--force"); code != 0 {
		t.Fatalf("rm: %s", out)
	}
	if out, code := m.CLI(t.Context(), "leave"); code != 0 {
		t.Errorf("leave on a removed node: exit code %d, %s", code, out)
	}
}

// direct connects to a node with the identity of another member.
func direct(t *testing.T, from *harness.Machine, to client.Node, as *auth.Identity) *tls.Conn {
	t.Helper()
	raw, err := from.Dial(t.Context(), "tcp", to.Address)
	if err != nil {
		t.Fatal(err)
	}
	settings := as.ClientTLS(types.Member{Role: types.RoleNode, ID: to.ID})
	settings.NextProtos = []string{"cloister-node/1"}
	conn := tls.Client(raw, settings)
	t.Cleanup(func() { _ = conn.Close() })
	if err := conn.HandshakeContext(t.Context()); err != nil { // the node rejects a client only after the handshake
		t.Logf("handshake: %v", err)
	}
	return conn
}

// awaitEnd waits for an idle connection to close and returns the error. It returns os.ErrDeadlineExceeded if the connection stays open.
func awaitEnd(c *tls.Conn, within time.Duration) error {
	_ = c.NetConn().SetReadDeadline(time.Now().Add(within))
	_, err := c.NetConn().Read(make([]byte, 1))
	for err == nil { // session tickets and alerts
		_, err = c.NetConn().Read(make([]byte, 1024))
	}
	return err
}

// joinedByLeakedKey joins a host with a token that an API key created. Revoking the key with its descendants must remove the node and stop
// its sandbox.
func joinedByLeakedKey(t *testing.T, c *harness.Cluster, m *harness.Machine) {
	t.Helper()
	key, err := c.Client().CreateKey(t.Context(), client.CreateKeyRequest{Name: "leaked", Role: "admin"})
	if err != nil {
		t.Fatal(err)
	}
	out, code := c.Server.CLI(t.Context(), "token", "create", "-o", "json", "--api-url", "http://127.0.0.1:3000", "--api-key", key.Secret)
	var token client.CreatedJoinToken
	if err := json.Unmarshal([]byte(out), &token); code != 0 || err != nil {
		t.Fatalf("create a token with the key: exit code %d, %v: %s", code, err, out)
	}
	c.Join(m, "node", "--token", token.Text)
	c.Wait("the node to be online", func(ctx context.Context) bool { return nodeState(ctx, c, m) == "ready" })
	s := sandboxOn(t, c, m)
	if out, code := c.Server.CLI(t.Context(), "key", "show", "leaked"); code != 0 || !strings.Contains(out, token.ID) || !strings.Contains(out, m.Name) {
		t.Errorf("show the key's descendants: exit code %d\n%s", code, out)
	}
	if out, code := c.Server.CLI(t.Context(), "key", "revoke", "leaked", "--with-descendants"); code != 0 || !strings.Contains(out, "removed from the cluster") {
		t.Errorf("revoke the key: exit code %d\n%s", code, out)
	}
	if n, err := c.Node(t.Context(), m); err == nil {
		t.Errorf("the node still exists and is %s", n.State)
	}
	if got := state(t.Context(), c.Server, s.ID); got == "running" {
		t.Errorf("the removed node's sandbox is %s", got)
	}
}
