package hosts_test

import (
	"context"
	"encoding/json"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// testLaunchToken is the launch token of these tests.
const testLaunchToken = "the phrase of five machines"

// localHostOf returns a host's local view of itself and its peers.
func localHostOf(ctx context.Context, m *harness.Machine) client.LocalHost {
	local := m.Client()
	defer local.Close()
	out, _ := local.GetLocalHost(ctx) // the zero value while the daemon is down
	return out
}

// peers counts the reachable members in a host's view.
func peers(m *client.LocalHost) int {
	n := 0
	for _, p := range m.Peers {
		if p.State == "member" && p.Member != "" {
			n++
		}
	}
	return n
}

// TestLaunch forms a cluster of five hosts that start in any order. It then partitions the cluster, and both halves must keep working.
func TestLaunch(t *testing.T) {
	lab := harness.NewLab(t)
	tree := harness.Tree(t, workloadDir)
	var all []*harness.Machine
	for i := range 5 {
		all = append(all, lab.Machine("machine"+strconv.Itoa(i+1)))
	}
	c := harness.Gather(t, lab, all...)
	launch := func(id int, token string, hosts ...*harness.Machine) (string, int) {
		// Nodes become suspect quickly but are marked down late, because the test needs their sandboxes after the partition heals.
		args := []string{"--node-heartbeat", "300ms", "--node-down-after", "1m", "--base-sources", "dir:" + tree, "--servers", "1", "--id", strconv.Itoa(id), "--token", token}
		for _, h := range hosts {
			args = append(args, h.Addr.String())
		}
		return all[id-1].Launch(t.Context(), args...)
	}
	var starting sync.WaitGroup
	for id, host := range map[int]*harness.Machine{2: all[3], 4: all[3], 5: all[0]} { // targets: a host that has not started, the host itself, and the founder
		starting.Go(func() {
			if out, code := launch(id, testLaunchToken, host); code != 0 || !strings.Contains(out, "waiting for host 1") {
				t.Errorf("host %d: exit code %d, %s; want it to wait", id, code, out)
			}
		})
	}
	starting.Wait()
	launchesRefused(t, c, launch)
	if out, code := launch(1, testLaunchToken, all[1]); code != 0 {
		t.Fatalf("launch the founder: exit code %d, %s", code, out)
	}
	if out, code := launch(3, testLaunchToken, all[4]); code != 0 || !strings.Contains(out, "is ready") {
		t.Errorf("launch the last host: exit code %d, %s; want it to join immediately", code, out)
	}
	c.Wait("five nodes to discover each other", func(ctx context.Context) bool {
		return !slices.ContainsFunc(all, func(m *harness.Machine) bool {
			knows := localHostOf(ctx, m)
			return nodeState(ctx, c, m) != "ready" || peers(&knows) != len(all)-1
		})
	})
	for _, m := range all {
		if out, code := try(t, m, "prime", "--timeout", "1m"); code != 0 {
			t.Errorf("prime %s: exit code %d, %s", m.Name, code, out)
		}
	}
	if out, code := c.Server.CLI(t.Context(), "wait", "--for", "schedulable"); code != 0 {
		t.Errorf("wait: exit code %d, %s", code, out)
	}
	checkPartition(t, c)
	replacesToken(t, c)
}

// replacesToken replaces the launch token of five hosts while one is unreachable. Only the new token may admit a host afterwards.
func replacesToken(t *testing.T, c *harness.Cluster) {
	t.Helper()
	const next = "another phrase of them all"
	away := c.Nodes[4]
	c.Lab.Isolate(away)
	c.Wait("a host to be offline", func(ctx context.Context) bool {
		one := localHostOf(ctx, c.Server)
		return peers(&one) == len(c.Nodes)-2
	})
	if out, code := try(t, c.Nodes[1], "token", "replace", "--token", next); code == 0 || !strings.Contains(out, "run this command on the server") {
		t.Errorf("token replace on a host other than the server: exit code %d, %s", code, out)
	}
	if out, code := c.Server.CLI(t.Context(), "token", "replace", "--token", next); code != 0 || !strings.Contains(out, next) {
		t.Fatalf("token replace: exit code %d, %s", code, out)
	}
	c.Lab.Heal()
	c.Wait("all hosts to discover each other with the new token", func(ctx context.Context) bool {
		return !slices.ContainsFunc(c.Nodes, func(m *harness.Machine) bool { knows := localHostOf(ctx, m); return peers(&knows) != len(c.Nodes)-1 })
	})
	late := c.Lab.Machine("machine6")
	if out, code := late.Launch(t.Context(), "--id", "6", "--token", testLaunchToken, c.Server.Addr.String()); code == 0 || !strings.Contains(out, "launched with another token") {
		t.Errorf("launched with the old token: exit code %d, %s", code, out)
	}
	if err := os.RemoveAll(late.DataDir()); err != nil { // it has stored the old token
		t.Fatal(err)
	}
	if out, code := late.Launch(t.Context(), "--id", "6", "--token", next, c.Server.Addr.String()); code != 0 || !strings.Contains(out, "is ready") {
		t.Errorf("launched with the new token: exit code %d, %s", code, out)
	}
}

// TestLaunchedHost stops a launched host, restarts it with its stored identity, and removes it.
func TestLaunchedHost(t *testing.T) {
	lab := harness.NewLab(t)
	m := lab.Machine("machine5")
	c := harness.Gather(t, lab, m)
	if out, code := m.Launch(t.Context(), fastFailureFlags("--base-sources", "dir:"+harness.Tree(t), "--id", "1", "--node-labels", "rack=a")...); code != 0 || !strings.Contains(out, "cloister launch --id 2 --token ") {
		t.Fatalf("launch without a token: exit code %d, %s; want the command for the other hosts", code, out)
	}
	if all, err := c.Client().ListNodes(t.Context()); err != nil || len(all) != 1 || all[0].Labels["rack"] != "a" {
		t.Errorf("nodes: %+v, %v; want the founder with its label", all, err)
	}
	for _, step := range [][2]string{
		{"doctor", "must allow 3003/tcp, 3006/udp, 3007/tcp, 3007/udp"},
		{"connect 10.99.0.300", "is not a valid IPv4 address"},
		{"status --peers --dns", "cannot be combined"},
		{"network create backend", "backend"},
		{"network expose backend " + m.Name + ":8080 " + m.Addr.String(), m.Name},
		{"network show backend", m.Addr.String() + ":8080"},
	} {
		if out, _ := try(t, m, strings.Fields(step[0])...); !strings.Contains(out, step[1]) {
			t.Errorf("%s: %s; want %q", step[0], out, step[1])
		}
	}
	resumes(t, c, m)
	nothingLeft(t, m)
}

// launchesRefused checks that invalid launches are rejected.
func launchesRefused(t *testing.T, c *harness.Cluster, launch func(id int, token string, hosts ...*harness.Machine) (string, int)) {
	t.Helper()
	if out, code := launch(3, "the phrase of a stranger", c.Nodes[3]); code == 0 || !strings.Contains(out, "launched with another token") {
		t.Errorf("another token: exit code %d, %s", code, out)
	}
	out, code := c.Nodes[2].Launch(t.Context(), "--id", "2", "--token", testLaunchToken, c.Nodes[3].Addr.String())
	if code == 0 || !strings.Contains(out, "already has ID 2") {
		t.Errorf("launch with the ID of a waiting host: exit code %d, %s", code, out)
	}
	if out, code := try(t, c.Nodes[2], "status", "--peers"); code == 0 || !strings.Contains(out, "already has ID 2") {
		t.Errorf("status of the rejected host: exit code %d, %s; want the reason", code, out)
	}
	if out, code := try(t, c.Nodes[2], "wait", "--timeout", "20s"); code == 0 || !strings.Contains(out, "already has ID 2") || strings.Contains(out, "after 20s") {
		t.Errorf("wait on the rejected host: exit code %d, %s; want the reason immediately", code, out)
	}
	if out, code := try(t, c.Nodes[2], "resume"); code == 0 || !strings.Contains(out, "already has ID 2") {
		t.Errorf("resume with the duplicate ID: exit code %d, %s", code, out)
	}
	if out, code := c.Nodes[1].Launch(t.Context(), "--id", "7", "--token", testLaunchToken); code == 0 || !strings.Contains(out, "was launched with ID 2") {
		t.Errorf("launch with a second ID: exit code %d, %s", code, out)
	}
	if out, code := launch(2, testLaunchToken); code != 0 || !strings.Contains(out, "waiting for host 1") {
		t.Errorf("launched again: exit code %d, %s", code, out)
	}
}

// localSandbox creates a sandbox through the node's local API.
func localSandbox(t *testing.T, m *harness.Machine, args ...string) client.Sandbox {
	t.Helper()
	out, code := m.CLI(t.Context(), append([]string{"sandbox", "create", "-o", "json"}, args...)...)
	var s client.Sandbox
	if err := json.Unmarshal([]byte(out), &s); code != 0 || err != nil {
		t.Fatalf("create on %s: exit code %d, %v: %s", m.Name, code, err, out)
	}
	return s
}

// checkPartition partitions hosts 1 and 2 from hosts 3, 4 and 5. Both halves must assign addresses, start sandboxes and resolve names, and must
// converge afterwards.
func checkPartition(t *testing.T, c *harness.Cluster) {
	t.Helper()
	if out, code := c.Server.CLI(t.Context(), "network", "create", "backend"); code != 0 {
		t.Fatalf("network create: exit code %d, %s", code, out)
	}
	two, four, five := c.Nodes[1], c.Nodes[3], c.Nodes[4]
	near, far := inNetwork(t, c, two, "backend", "near"), inNetwork(t, c, five, "backend", "far")
	stays := inNetwork(t, c, four, "backend", "stays")
	for _, s := range []client.Sandbox{near, far, stays} {
		work(t, c, c.Server, s.ID)
	}
	c.Wait("a response across nodes", func(ctx context.Context) bool { _, ok := fetch(ctx, c, stays.ID, "far"); return ok })
	c.Wait("the node's own copy of the templates", func(ctx context.Context) bool { // it is refreshed every few seconds
		own := four.Client()
		defer own.Close()
		templates, err := own.ListTemplates(ctx)
		return err == nil && slices.ContainsFunc(templates, func(t client.Template) bool { return len(t.Builds) > 0 })
	})
	for _, a := range c.Nodes[:2] {
		for _, b := range c.Nodes[2:] {
			c.Lab.Partition(a, b)
		}
	}
	c.Wait("both partitions to detect the split", func(ctx context.Context) bool {
		one, other := localHostOf(ctx, c.Server), localHostOf(ctx, five)
		return peers(&one) == 1 && peers(&other) == 2 && nodeState(ctx, c, five) != "ready"
	})
	c.Wait("a connection to report failure", func(ctx context.Context) bool {
		return slices.ContainsFunc(localHostOf(ctx, five).Connections, func(to client.Tunnel) bool { return to.To == near.NodeID && to.Reason+to.Relayed != "" })
	})
	here := inNetwork(t, c, c.Server, "backend", "here")
	there := localSandbox(t, four, "--network", "backend", "--name", "there")
	if there.NetworkAddress == "" || there.NetworkAddress == here.NetworkAddress {
		t.Errorf("the two partitions assigned the addresses %q and %q", here.NetworkAddress, there.NetworkAddress)
	}
	c.Wait("a name to resolve in the server's partition", func(ctx context.Context) bool { _, ok := fetch(ctx, c, here.ID, "near"); return ok })
	c.Wait("a name to resolve in the other partition", func(ctx context.Context) bool { _, ok := fetchBy(ctx, four, there.ID, "stays"); return ok })
	c.Wait("another node's name to resolve in that partition", func(ctx context.Context) bool { _, ok := fetchBy(ctx, four, stays.ID, "far"); return ok })
	c.Lab.Heal()
	c.Wait("the partition to heal", func(ctx context.Context) bool {
		one := localHostOf(ctx, c.Server)
		return peers(&one) == len(c.Nodes)-1 && nodeState(ctx, c, five) == "ready"
	})
	c.Wait("the sandbox in the other partition to reach this one", func(ctx context.Context) bool { _, ok := fetch(ctx, c, there.ID, "near"); return ok })
	n, err := c.Client().GetNetwork(t.Context(), "backend")
	if err != nil || len(n.Members) != 5 {
		t.Errorf("%d sandboxes in the network, %v; want 5", len(n.Members), err)
	}
	given := make(map[string]string)
	for _, m := range n.Members {
		if other := given[m.Address]; other != "" {
			t.Errorf("%s and %s share the address %s", m.SandboxID, other, m.Address)
		}
		given[m.Address] = m.SandboxID
	}
}

// resumes stops a host and restarts it with its stored identity.
func resumes(t *testing.T, c *harness.Cluster, m *harness.Machine) {
	t.Helper()
	for _, step := range [][]string{{"down"}, {"connect", "--replace", "10.99.0.250", c.Server.Addr.String()}, {"forget", "10.99.0.250"}, {"resume"}} {
		if out, code := m.CLI(t.Context(), step...); code != 0 {
			t.Errorf("%v: exit code %d, %s", step, code, out)
		}
	}
	c.Wait("the host to be back online", func(ctx context.Context) bool { return nodeState(ctx, c, m) == "ready" })
	if out, code := try(t, m, "status", "--targets"); code != 0 || !strings.Contains(out, c.Server.Addr.String()) || strings.Contains(out, "10.99.0.250") {
		t.Errorf("list the targets: exit code %d, %s", code, out)
	}
	for _, aspect := range []string{"--peers", "--connections", "--ipam", "--dns"} {
		if out, code := try(t, m, "status", aspect); code != 0 || out == "" {
			t.Errorf("status %s: exit code %d, %s", aspect, code, out)
		}
	}
	if out, code := try(t, m, "prime", "--timeout", "1m"); code != 0 { // it may have stopped before a server assigned it addresses
		t.Errorf("prime: exit code %d, %s", code, out)
	}
	out, code := m.CLI(t.Context(), "inspect")
	var all struct{ Machine client.LocalHost }
	if err := json.Unmarshal([]byte(out), &all); code != 0 || err != nil || all.Machine.Number != 1 || !all.Machine.Addresses.Ready {
		t.Errorf("inspect: exit code %d, %v: %s", code, err, out)
	}
}

// nothingLeft removes Cloister from a host and checks for leftovers.
func nothingLeft(t *testing.T, m *harness.Machine) {
	t.Helper()
	if out, code := m.CLI(t.Context(), "down", "--purge", "--yes"); code != 0 {
		t.Fatalf("purge: exit code %d, %s", code, out)
	}
	if left, err := os.ReadDir(m.DataDir()); err == nil && len(left) > 0 {
		t.Errorf("left in the data directory: %v", left)
	}
	if out, _ := m.Run(t.Context(), "nft", "list", "ruleset"); out != "" {
		t.Errorf("remaining rules: %s", out)
	}
	if out, _ := m.Run(t.Context(), "ip", "-o", "link"); strings.Count(out, "\n") != 2 {
		t.Errorf("remaining links: %s; want lo and eth0", out)
	}
}
