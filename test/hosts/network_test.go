package hosts_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// inNetwork creates a sandbox on a node. If network is not empty, the sandbox joins it.
func inNetwork(t *testing.T, c *harness.Cluster, m *harness.Machine, network, name string) client.Sandbox {
	t.Helper()
	var metadata map[string]string
	if network != "" {
		metadata = map[string]string{"cloister.dev/network": network, "cloister.dev/name": name}
	}
	s := sandboxWith(t, c, m, metadata)
	if (s.NetworkAddress != "") != (network != "") {
		t.Errorf("a sandbox in network %q has the address %q", network, s.NetworkAddress)
	}
	return s
}

// fetch sends a request from one sandbox to another's workload, by host name or address.
func fetch(ctx context.Context, c *harness.Cluster, from, host string) (string, bool) {
	return fetchBy(ctx, c.Server, from, host)
}

// fetchBy is like fetch, but runs the command through m, which is the source sandbox's node or its server.
func fetchBy(ctx context.Context, m *harness.Machine, from, host string) (string, bool) {
	return fetchWithin(ctx, m, from, host, 2)
}

// fetchOnce is like fetch, for a single attempt that must succeed even on a busy host.
func fetchOnce(ctx context.Context, c *harness.Cluster, from, host string) (string, bool) {
	return fetchWithin(ctx, c.Server, from, host, 60)
}

func fetchWithin(ctx context.Context, m *harness.Machine, from, host string, seconds int) (string, bool) {
	script := fmt.Sprintf(`(exec 3<>/dev/tcp/%s/%s && printf 'GET /held HTTP/1.0\r\n\r\n' >&3 && cat <&3) 2>&1 & asks=$!
(sleep %d; kill $asks) >/dev/null 2>&1 & wait $asks; true`, host, workloadPort, seconds)
	out, _ := m.CLI(ctx, "sandbox", "exec", from, script)
	return out, strings.Contains(out, held())
}

// TestNetwork checks that the sandboxes of a network reach each other by name across nodes, and that other sandboxes cannot reach them.
func TestNetwork(t *testing.T) {
	c := harness.NewCluster(t, harness.Shape{Nodes: 2, Programs: []string{workloadDir}, Flags: fastFailureFlags("--snapshot-replicas", "1")})
	one, two := c.Nodes[0], c.Nodes[1]
	for _, name := range []string{"backend", "other"} {
		if out, code := c.Server.CLI(t.Context(), "network", "create", name); code != 0 || out != name+"\n" {
			t.Fatalf("network create: exit code %d, %s", code, out)
		}
	}
	db := warmMember(t, c, one, "backend", "db")
	work(t, c, c.Server, db.ID)
	near, far := inNetwork(t, c, one, "backend", "near"), inNetwork(t, c, two, "backend", "far")
	const host = "db.default.cloister.internal"
	for where, s := range map[string]client.Sandbox{"on the same node": near, "on another node": far} {
		c.Wait("a response "+where, func(ctx context.Context) bool { _, ok := fetch(ctx, c, s.ID, host); return ok })
		for _, name := range []string{"db", db.ID + ".default.cloister.internal", db.NetworkAddress} {
			if out, ok := fetchOnce(t.Context(), c, s.ID, name); !ok {
				t.Errorf("%s, by %s: %s", where, name, out)
			}
		}
	}
	var asking sync.WaitGroup // concurrently, because each waits for a timeout
	for _, m := range c.Nodes {
		for _, s := range []client.Sandbox{inNetwork(t, c, m, "other", "stranger"), inNetwork(t, c, m, "", "")} {
			for _, at := range []string{host, db.NetworkAddress} {
				asking.Go(func() {
					if out, ok := fetch(t.Context(), c, s.ID, at); ok {
						t.Errorf("a sandbox of %v on %s reaches %s: %s", s.Metadata, m.Name, at, out)
					}
				})
			}
		}
	}
	asking.Wait()
	if out, code := c.Server.CLI(t.Context(), "network", "connections"); code != 0 || strings.Count(out, "encrypted") != 2 {
		t.Errorf("network connections: exit code %d\n%s", code, out)
	}
	t.Run("large datagrams", func(t *testing.T) { // larger than the tunnel's MTU, and larger than the link's
		for _, size := range []string{"1450", "4000"} {
			script := `exec 3<>/dev/udp/db/` + workloadPort + `; head -c ` + size + ` /dev/zero >&3; head -c 4 <&3 & asks=$!; (sleep 2; kill $asks) >/dev/null 2>&1 & wait $asks`
			c.Wait("a response to "+size+" bytes", func(ctx context.Context) bool {
				out, _ := c.Server.CLI(ctx, "sandbox", "exec", far.ID, script)
				return out == size
			})
		}
	})
	t.Run("linked", func(t *testing.T) { linked(t, c, db) })
	t.Run("flushed", func(t *testing.T) { // as when the host's firewall is reloaded
		if out, code := two.Run(t.Context(), "nft", "flush", "ruleset"); code != 0 {
			t.Fatalf("flush: exit code %d, %s", code, out)
		}
		c.Wait("the rules to be back", func(ctx context.Context) bool {
			out, _ := two.Run(ctx, "nft", "list", "tables")
			return strings.Contains(out, "cloister_")
		})
		c.Wait("a response with the restored rules", func(ctx context.Context) bool { _, ok := fetch(ctx, c, far.ID, host); return ok })
	})
	t.Run("own address", func(t *testing.T) { announcesAddress(t, c, db, near) })
	t.Run("own name", func(t *testing.T) { bindsOwnName(t, c, db, far) })
	t.Run("fork", func(t *testing.T) { forkHasOwnAddress(t, c, db, far) })
	t.Run("sleep", func(t *testing.T) { sleepsAndWakes(t, c, near, far) })
	t.Run("kept", func(t *testing.T) { keepsAddress(t, c, db, far) })
	t.Run("shown", func(t *testing.T) {
		out, code := c.Server.CLI(t.Context(), "network", "show", "backend")
		if code != 0 || !strings.Contains(out, host) || !strings.Contains(out, db.NetworkAddress) {
			t.Errorf("network show: exit code %d\n%s", code, out)
		}
		if out, code := try(t, c.Server, "network", "rm", "backend"); code == 0 || !strings.Contains(out, "still has 3 sandboxes") {
			t.Errorf("remove a network that has sandboxes: exit code %d, %s", code, out)
		}
	})
}

// linked adds a rule that lets another network reach a sandbox, and then deletes the rule.
func linked(t *testing.T, c *harness.Cluster, db client.Sandbox) {
	t.Helper()
	other, err := c.Client().GetNetwork(t.Context(), "other")
	if err != nil {
		t.Fatal(err)
	}
	if out, code := try(t, c.Server, "network", "expose", "backend", "network/other"); code != 0 {
		t.Fatalf("expose: exit code %d, %s", code, out)
	}
	for _, m := range other.Members { // one on each node
		c.Wait("a response allowed by the rule", func(ctx context.Context) bool {
			_, ok := fetch(ctx, c, m.SandboxID, "db.default.cloister.internal")
			return ok
		})
	}
	if out, code := try(t, c.Server, "network", "hide", "backend", "network/other"); code != 0 {
		t.Fatalf("hide: exit code %d, %s", code, out)
	}
	c.Wait("no response without the rule", func(ctx context.Context) bool {
		_, ok := fetch(ctx, c, other.Members[0].SandboxID, db.NetworkAddress)
		return !ok
	})
}

// keepsAddress pauses and resumes a sandbox, and moves it to its peer's node. It must stay reachable at the same address.
func keepsAddress(t *testing.T, c *harness.Cluster, db, peer client.Sandbox) {
	t.Helper()
	if _, err := c.Client().PauseSandbox(t.Context(), db.ID, ""); err != nil {
		t.Fatal(err)
	}
	got, err := c.Client().ResumeSandbox(t.Context(), db.ID, client.ResumeSandboxRequest{TimeoutSeconds: 900})
	if err != nil || got.NetworkAddress != db.NetworkAddress {
		t.Fatalf("resumed with the address %s, %v; want %s", got.NetworkAddress, err, db.NetworkAddress)
	}
	c.Wait("a response after the resume", func(ctx context.Context) bool { _, ok := fetch(ctx, c, peer.ID, db.NetworkAddress); return ok })
	announcesAddress(t, c, db, peer)
	if out, code := c.Server.CLI(t.Context(), "node", "drain", c.Nodes[0].Name); code != 0 {
		t.Fatalf("drain: exit code %d, %s", code, out)
	}
	got, err = c.Client().GetSandbox(t.Context(), db.ID)
	if err != nil || got.NodeID == db.NodeID || got.NetworkAddress != db.NetworkAddress {
		t.Fatalf("moved to node %s with the address %s, %v; want %s on a node other than %s", got.NodeID, got.NetworkAddress, err, db.NetworkAddress, db.NodeID)
	}
	c.Wait("a response after the move", func(ctx context.Context) bool { _, ok := fetch(ctx, c, peer.ID, db.NetworkAddress); return ok })
	announcesAddress(t, c, db, peer)
}

// TestNetworkRelay partitions two nodes from each other but not from the server. The server must relay their sandboxes' traffic until the
// direct path works again.
func TestNetworkRelay(t *testing.T) {
	c := harness.NewCluster(t, harness.Shape{Nodes: 2, Programs: []string{workloadDir}, Flags: fastFailureFlags()})
	one, two := c.Nodes[0], c.Nodes[1]
	if out, code := c.Server.CLI(t.Context(), "network", "create", "backend"); code != 0 {
		t.Fatalf("network create: exit code %d, %s", code, out)
	}
	db, far := inNetwork(t, c, one, "backend", "db"), inNetwork(t, c, two, "backend", "far")
	work(t, c, c.Server, db.ID)
	reached := func(ctx context.Context) bool { _, ok := fetch(ctx, c, far.ID, "db"); return ok }
	// shown reports whether both nodes show the expected path: relayed by the server if around is true, and direct otherwise.
	shown := func(ctx context.Context, around bool) bool {
		for _, m := range c.Nodes {
			out, code := m.CLI(ctx, "status", "--connections")
			if code != 0 || strings.Contains(out, "relayed by the server: no response from") != around || !strings.Contains(out, "encrypted") {
				return false
			}
		}
		return true
	}
	c.Wait("a direct response", func(ctx context.Context) bool { return reached(ctx) && shown(ctx, false) })
	c.Lab.Partition(one, two)
	c.Wait("a response relayed by the server", func(ctx context.Context) bool { return reached(ctx) && shown(ctx, true) })
	all, err := c.Client().ListTunnels(t.Context())
	if err != nil || len(all) != 2 || all[0].Relayed == "" || all[0].Reason != "" || all[0].LatencyMS <= 0 {
		t.Errorf("connections: %+v, %v; want both relayed by the server", all, err)
	}
	c.Lab.Heal()
	c.Wait("a direct response again", func(ctx context.Context) bool { return shown(ctx, false) && reached(ctx) })
	exposes(t, c, db, far)
}

// exposes attaches a host to the network. The host must reach a sandbox on another node, and sandboxes must reach an opened port of the
// host.
func exposes(t *testing.T, c *harness.Cluster, db, far client.Sandbox) {
	t.Helper()
	two := c.Nodes[1]
	get := func(ctx context.Context) bool {
		out, _ := two.Run(ctx, "curl", "--silent", "--max-time", "2", "http://"+db.NetworkAddress+":"+workloadPort+"/held")
		return strings.Contains(out, held())
	}
	if get(t.Context()) {
		t.Error("a host reaches a sandbox before it is attached to the network")
	}
	l, err := two.Listen(t.Context(), "0.0.0.0:5432")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = l.Close() }()
	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			_, _ = conn.Write([]byte("a database")) // read below
			_ = conn.Close()
		}
	}()
	port := two.Addr.String() + ":5432"
	ask := "(exec 3<>/dev/tcp/" + two.Addr.String() + "/5432 && cat <&3) 2>&1 & asks=$!; (sleep 2; kill $asks) >/dev/null 2>&1 & wait $asks; true"
	for _, s := range []client.Sandbox{db, far} {
		if out, _ := c.Server.CLI(t.Context(), "sandbox", "exec", s.ID, ask); strings.Contains(out, "a database") {
			t.Errorf("sandbox %s reaches %s before it is open", s.ID, port)
		}
	}
	if out, code := c.Server.CLI(t.Context(), "network", "expose", "backend", two.Name, port); code != 0 {
		t.Fatalf("network expose: exit code %d, %s", code, out)
	}
	c.Wait("the host to reach a sandbox", get)
	for _, s := range []client.Sandbox{db, far} { // from another host, and from the same host
		c.Wait("a port of the host", func(ctx context.Context) bool {
			out, _ := c.Server.CLI(ctx, "sandbox", "exec", s.ID, ask)
			return strings.Contains(out, "a database")
		})
	}
	if out, code := c.Server.CLI(t.Context(), "network", "hide", "backend", two.Name, port); code != 0 {
		t.Errorf("network hide: exit code %d, %s", code, out)
	}
	c.Wait("the host to lose access again", func(ctx context.Context) bool { return !get(ctx) })
}
