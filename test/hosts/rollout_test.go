package hosts_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/test/harness"
)

// hasAll checks a command's exit code, and that its output has the texts in order. It ignores the width of table columns.
func hasAll(t *testing.T, out string, code, wantCode int, want ...string) {
	t.Helper()
	if code != wantCode {
		t.Fatalf("exit code %d, want %d:\n%s", code, wantCode, out)
	}
	rest := strings.Join(strings.Fields(out), " ")
	for _, text := range want {
		var found bool
		if _, rest, found = strings.Cut(rest, text); !found {
			t.Fatalf("want %q, after the earlier texts, in:\n%s", text, out)
		}
	}
}

// upgradeOn runs `cloister upgrade` on a host. It returns the combined output and the exit code.
func upgradeOn(t *testing.T, m *harness.Machine, args ...string) (string, int) {
	t.Helper()
	out, code := m.Run(t.Context(), "sh", append([]string{"-c", `exec "$0" "$@" 2>&1`, harness.Binary(t), "upgrade", "--yes", "--data-dir", m.DataDir()}, args...)...)
	t.Logf("upgrade %v: exit code %d\n%s", args, code, out)
	return out, code
}

func versionOn(t *testing.T, m *harness.Machine) string {
	t.Helper()
	st, err := m.Client().GetStatus(t.Context())
	if err != nil {
		t.Fatalf("%s: %v", m.Name, err)
	}
	return st.Version
}

func wantVersion(t *testing.T, want string, hosts ...*harness.Machine) {
	t.Helper()
	for _, m := range hosts {
		if got := versionOn(t, m); got != want {
			t.Errorf("%s runs %s, want %s", m.Name, got, want)
		}
	}
}

func daemonPID(m *harness.Machine) int {
	h, _ := datadir.HolderOf(m.DataDir())
	return h.PID
}

func noneCordoned(t *testing.T, api *client.Client) {
	t.Helper()
	nodes, err := api.ListNodes(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for _, n := range nodes {
		if n.Cordoned {
			t.Errorf("%s is cordoned: %s", n.Name, n.CordonReason)
		}
	}
}

// createUntil creates and kills sandboxes until stop is called, and fails the test if a create fails.
func createUntil(t *testing.T, api *client.Client) (stop func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	var loop sync.WaitGroup
	loop.Go(func() {
		n := 0
		for ; ctx.Err() == nil; n++ {
			s, err := api.CreateSandbox(t.Context(), client.CreateSandboxRequest{TimeoutSeconds: 10})
			if err != nil {
				t.Errorf("create %d during the upgrade: %v", n, err)
				return
			}
			_ = api.KillSandbox(t.Context(), s.ID) // its node may be restarting; the timeout kills it then
		}
		t.Logf("%d creates during the upgrade", n)
	})
	stop = func() { cancel(); loop.Wait() }
	t.Cleanup(stop)
	return stop
}

// TestRolloutOnOneHost rolls back and upgrades a single detached daemon while a sandbox of a project and a VM run.
func TestRolloutOnOneHost(t *testing.T) {
	backups := t.TempDir()
	c := harness.NewCluster(t, harness.Shape{AllInOne: true, Flags: []string{"--backup-to", backups, "--backup-interval", "0", "--backup-passphrase", "correct horse battery"}})
	host, dir := c.Server, t.TempDir()
	broken, _ := harness.Variant(t, dir, "b", harness.NodeCrashes())
	good, next := harness.Variant(t, dir, "c")
	out, code := upgradeOn(t, host, "--to", good)
	hasAll(t, out, code, 6, "skipped: its daemon runs in the foreground")
	installed, first := host.Detach(), versionOn(t, host)
	cli := func(args ...string) string {
		t.Helper()
		out, code := host.CLI(t.Context(), args...)
		hasAll(t, out, code, 0)
		return strings.TrimSpace(out)
	}
	cli("project", "create", "course")
	id := cli("sandbox", "create", "--project", "course", "--timeout", "1h")
	cli("sandbox", "exec", "--project", "course", "-u", "root", id, "echo kept > /tmp/kept")
	cli("image", "add", "small", smallDisk(t))
	cli("vm", "create", "one", "--image", "small", "--memory", "64MiB", "--disk", "64MiB")
	talk(t, c.Client(), "one", "", "start 1")
	vm, err := c.Client().GetVM(t.Context(), "one")
	if err != nil {
		t.Fatal(err)
	}

	pid := daemonPID(host)
	for file, want := range map[string]string{"/bin/sh": "not a complete Cloister binary", dir: "not a regular file", dir + "/none": "no such file", harness.Released(t): "0.2 or earlier"} {
		out, code = upgradeOn(t, host, "--to", file)
		hasAll(t, out, code, 2, want)
	}
	foreign, _ := harness.Variant(t, dir, "d", harness.Defect{"GOARCH=" + runtime.GOARCH, "GOARCH=s390x"})
	out, code = upgradeOn(t, host, "--to", foreign)
	hasAll(t, out, code, 2, "no connected host has that architecture")
	out, code = upgradeOn(t, host, "--to", good, "--dry-run")
	if hasAll(t, out, code, 0, "server "+first+" upgrade to "+next); daemonPID(host) != pid {
		t.Error("the daemon has restarted")
	}

	out, code = upgradeOn(t, host, "--to", broken)
	hasAll(t, out, code, 1, "the upgrade stopped at server server: rolled back to "+first, "did not become healthy: create scratc")
	wantVersion(t, first, host)
	out, code = upgradeOn(t, host, "--to", good)
	hasAll(t, out, code, 0, "backed up the server to "+backups, "healthy with "+next)
	wantVersion(t, next, host)
	out, code = upgradeOn(t, host, "--to", installed)
	hasAll(t, out, code, 0, "up to date")

	hasAll(t, cli("sandbox", "exec", "--project", "course", "-u", "root", id, "cat /tmp/kept"), 0, 0, "kept")
	if now, err := c.Client().GetVM(t.Context(), "one"); err != nil || now.State != "running" || !now.Since.Equal(*vm.Since) {
		t.Errorf("the VM was %+v, and is %+v, %v", vm, now, err)
	}
	hasAll(t, cli("audit", "ls", "--operation", "POST /daemon/upgrade", "-o", "json"), 0, 0, `"on": "server`, next+" sha256:")
	if left, _ := filepath.Glob(filepath.Join(filepath.Dir(installed), ".cloister*")); len(left) > 0 {
		t.Errorf("%q are left", left)
	}
	keyCannotUpgrade(t, host)
}

// keyCannotUpgrade checks that the API's listener has no upgrade routes, even for the admin key.
func keyCannotUpgrade(t *testing.T, host *harness.Machine) {
	t.Helper()
	key, err := os.ReadFile(filepath.Join(host.DataDir(), "admin.key"))
	if err != nil {
		t.Fatal(err)
	}
	for path, want := range map[string]string{"/v1/nodes": "200", "/daemon/upgrade": "404", "/daemon/upgrade/hosts": "404"} {
		out, code := host.Run(t.Context(), "curl", "-s", "--noproxy", "*", "-o", "/dev/null", "-w", "%{http_code}", "-H", "X-API-Key: "+strings.TrimSpace(string(key)), "http://127.0.0.1:3000"+path)
		hasAll(t, out, code, 0, want)
	}
	out, code := upgradeOn(t, host, "--to", harness.Binary(t), "--api-key", strings.TrimSpace(string(key)))
	hasAll(t, out, code, 2, "does not accept an API URL or key")
}

// TestRolloutOfACluster upgrades joined hosts through the cluster link, with two broken binaries and an interruption.
func TestRolloutOfACluster(t *testing.T) {
	c := harness.NewCluster(t, harness.Shape{Nodes: 2, Proxies: 1, Programs: []string{workloadDir}})
	one, two, proxy, dir := c.Nodes[0], c.Nodes[1], c.Proxies[0], t.TempDir()
	for _, m := range []*harness.Machine{c.Server, proxy, one, two} {
		m.Detach()
	}
	first := versionOn(t, c.Server)
	var ids []string
	for _, node := range c.Nodes {
		ids = append(ids, sandboxOn(t, c, node).ID)
		work(t, c, proxy, ids[len(ids)-1])
	}
	deaf, _ := harness.Variant(t, dir, "a", harness.LinkFails())
	broken, brokenVersion := harness.Variant(t, dir, "b", harness.NodeCrashes())
	good, next := harness.Variant(t, dir, "c")

	out, code := upgradeOn(t, one, "--to", good)
	hasAll(t, out, code, 6, "this host is a node")
	out, code = upgradeOn(t, c.Server, "--to", good, "--dry-run")
	hasAll(t, out, code, 0, "server "+first+" upgrade to "+next, "proxy1 proxy", "node1 node", "node2 node")

	out, code = upgradeOn(t, c.Server, "--to", deaf, "--health-timeout", "30s")
	hasAll(t, out, code, 1, "the upgrade stopped at server server: rolled back", "has not reconnected")
	wantVersion(t, first, c.Server, proxy, one, two)

	out, code = upgradeOn(t, c.Server, "--to", broken)
	hasAll(t, out, code, 1, "the upgrade stopped at node node1: rolled back to "+first, "did not become healthy: create scratc")
	wantVersion(t, brokenVersion, c.Server, proxy)
	wantVersion(t, first, one, two)
	noneCordoned(t, c.Client())

	// The command is killed while node1 restarts.
	killed := `"$0" "$@" & until [ -e ` + one.Dir + `/.cloister-new-previous ]; do kill -0 $! || exit 1; sleep 0.02; done; kill -9 $!`
	out, code = c.Server.Run(t.Context(), "sh", "-c", killed, harness.Binary(t), "upgrade", "--yes", "--data-dir", c.Server.DataDir(), "--to", good)
	hasAll(t, out, code, 0)
	stop := createUntil(t, c.Client())
	out, code = upgradeOn(t, c.Server, "--to", good)
	stop()
	hasAll(t, out, code, 0, "node1 waiting for the upgrade that an earlier command started", "node1 node "+next+" up to date", "node2 healthy with "+next)
	wantVersion(t, next, c.Server, proxy, one, two)
	noneCordoned(t, c.Client())
	for _, id := range ids {
		checkWork(t, c, proxy, id)
	}
}

// TestRolloutNoticesLostSandbox checks that a node is not healthy if it is connected, but has lost a sandbox of any project.
func TestRolloutNoticesLostSandbox(t *testing.T) {
	c := harness.NewCluster(t, harness.Shape{Nodes: 1})
	c.Server.Detach()
	c.Nodes[0].Detach()
	if _, err := c.Client().CreateProject(t.Context(), client.CreateProjectRequest{Name: "course"}); err != nil {
		t.Fatal(err)
	}
	var s client.Sandbox
	harness.Eventually(t, func(ctx context.Context) (err error) {
		s, err = c.Client().WithProject("course").CreateSandbox(ctx, client.CreateSandboxRequest{TimeoutSeconds: 900})
		return err
	})
	forgetful, _ := harness.Variant(t, t.TempDir(), "b", harness.JournalIsLost())
	out, code := upgradeOn(t, c.Server, "--to", forgetful, "--health-timeout", "30s")
	hasAll(t, out, code, 1, "the upgrade stopped at node node1: rolled back", "sandbox "+s.ID+" is missing")
}

// TestRolloutSkipsHosts checks that the plan names each host that cannot be upgraded, and that the others are upgraded.
func TestRolloutSkipsHosts(t *testing.T) {
	c := harness.NewCluster(t, harness.Shape{Nodes: 2, Proxies: 1})
	c.Server.Detach()
	c.Proxies[0].Detach()
	c.Nodes[1].Signal(os.Interrupt)
	c.Wait("node1 to reconnect", func(ctx context.Context) bool {
		n, err := c.Node(ctx, c.Nodes[0])
		return err == nil && n.State == "ready"
	})
	first := versionOn(t, c.Server)
	good, next := harness.Variant(t, t.TempDir(), "c")
	out, code := upgradeOn(t, c.Server, "--to", good)
	hasAll(t, out, code, 6, "node1 node", "in the foreground", "node2 node "+first+" skipped: it is not connected",
		"server sending the binary", "cannot upgrade 2 of 4 hosts")
	wantVersion(t, next, c.Server, c.Proxies[0])
	wantVersion(t, first, c.Nodes[0])
}

// TestInstallRollsBack upgrades installed hosts without systemd. One of them is both a node and a proxy.
func TestInstallRollsBack(t *testing.T) {
	lab := harness.NewLab(t)
	task, server, one, two := lab.Machine("task"), lab.Machine("server"), lab.Machine("one"), lab.Machine("two")
	for _, m := range []*harness.Machine{server, one, two} {
		m.SSH(harness.User{Name: "root", Password: "root"})
	}
	s := newSite(t, task, fmt.Sprintf("[server]\nserver ansible_host=%s\n[node]\ntwo ansible_host=%s\none ansible_host=%s\n[proxy]\ntwo\n[all:vars]\nansible_user=root\nansible_password=root\n",
		server.Addr, two.Addr, one.Addr))
	out, code := s.run("install")
	if hasAll(t, out, code, 0); strings.Contains(out, "Upgrade order") {
		t.Error("a first installation is not an upgrade")
	}
	first := versionOn(t, server)
	var ids []string
	for _, node := range []*harness.Machine{one, two} {
		ids = append(ids, sandboxOn(t, harness.Gather(t, lab, server, node), node).ID)
	}
	read := func(name string) string {
		t.Helper()
		text, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}
	settings := filepath.Join(one.Dir, "etc", "cloister.yaml")
	before, pid := read(settings), daemonPID(server)
	s.write("settings.yaml", read(filepath.Join(s.dir, "settings.yaml"))+"max-sandboxes: 77\n")

	var brokenVersion, next string
	s.binary, brokenVersion = harness.Variant(t, t.TempDir(), "b", harness.NodeCrashes())
	out, code = s.run("install", "--dry-run")
	if hasAll(t, out, code, 0, "Upgrade order", "server "+first+" -> "+brokenVersion, "two-proxy proxy", "one node", "two node"); daemonPID(server) != pid {
		t.Error("a dry run has restarted the server")
	}
	out, code = s.run("install")
	hasAll(t, out, code, 1, "two node failed not changed", "the upgrade stopped at node one: rolled back to "+first, "did not become healthy: create scratc")
	wantVersion(t, brokenVersion, server)
	wantVersion(t, first, one, two)
	if read(settings) != before || read(filepath.Join(one.Dir, "bin", "cloister")) != read(harness.Binary(t)) {
		t.Errorf("the binary or the settings were not restored:\n%s", read(settings))
	}
	noneCordoned(t, server.Client())

	s.binary, next = harness.Variant(t, t.TempDir(), "c")
	out, code = s.run("install")
	hasAll(t, out, code, 0, "server healthy with", "two-proxy restarting", "two-proxy healthy with", "one restarting", "one healthy with", "two restarting", "The cluster is ready")
	wantVersion(t, next, server, one, two)
	noneCordoned(t, server.Client())
	for _, id := range ids {
		out, code = server.Inside(t.Context(), "/usr/local/bin/cloister", "sandbox", "exec", "-u", "root", id, "echo alive")
		hasAll(t, out, code, 0, "alive")
	}
	out, code = s.run("install")
	hasAll(t, out, code, 0, "unchanged", "unchanged", "unchanged", "unchanged")
}
