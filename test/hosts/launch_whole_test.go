package hosts_test

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/test/harness"
)

// TestLaunchWithDNSAndReset launches two hosts with private file systems. One serves DNS for the cluster's domain, and the other finds it by name.
// The test then uninstalls Cloister.
func TestLaunchWithDNSAndReset(t *testing.T) {
	lab := harness.NewLab(t)
	one, two := lab.Machine("one"), lab.Machine("two")
	program, tree := harness.Binary(t), harness.TinyTree(t)
	for _, m := range []*harness.Machine{one, two} {
		m.SSH(harness.User{Name: "root", Password: "of no use"})
	}
	inside := func(m *harness.Machine, want int, args ...string) string {
		t.Helper()
		out, code := m.Inside(t.Context(), "sh", append([]string{"-c", `exec "$0" "$@" 2>&1`}, args...)...)
		if code != want {
			t.Fatalf("%s: %v: exit code %d, %s", m.Name, args, code, out)
		}
		return out
	}
	launch := []string{program, "launch", "--detach", "--token", testLaunchToken, "--base-sources", "dir:" + tree, "--pool-max", "0", "--id"}
	inside(two, 0, append(launch, "3", "--node-name", two.Name, one.Addr.String())...)
	inside(two, 0, program, "reset", "--yes") // it is still waiting, so it has no data to lose
	wiped(t, two)
	const elsewhere = "/var/lib/cloister/elsewhere"
	inside(two, 0, append(launch, "3", "--data-dir", elsewhere, "--node-name", two.Name, one.Addr.String())...)
	inside(two, 0, "env", "CLOISTER_DATA_DIR="+elsewhere, program, "reset", "--yes")
	wiped(t, two)
	inside(one, 0, append(launch, "1", "--node-name", one.Name, "--domain", "sandbox.test:3002", "--proxy-addr", "0.0.0.0:3002", "--dns-addr", one.Addr.String()+":53")...)
	hasAll(t, inside(two, 0, append(launch, "2", "--node-name", two.Name, one.Addr.String())...), 0, 0, "joined as a node, not as a server", "domain")
	inside(two, 0, "sh", "-c", "rm -f /etc/resolv.conf && echo nameserver "+one.Addr.String()+" > /etc/resolv.conf")
	for _, name := range []string{"api.sandbox.test", "8000-abcdefghijklmnopqrst.sandbox.test"} {
		if out := inside(two, 0, "getent", "ahostsv4", name); !strings.HasPrefix(out, one.Addr.String()+" ") {
			t.Errorf("%s resolves to %s; want %s", name, out, one.Addr)
		}
	}
	authority, err := os.ReadFile(filepath.Join(one.DataDir(), "tls", "ca.pem"))
	if err != nil {
		t.Fatal(err)
	}
	inside(two, 0, "sh", "-c", `echo "$0" > /etc/one.pem`, string(authority))
	inside(two, 0, "curl", "--silent", "--fail", "--cacert", "/etc/one.pem", "https://api.sandbox.test:3002/health")

	inside(one, 0, program, "network", "create", "backend")
	inside(one, 0, program, "wait", "--for", "schedulable")
	inside(one, 0, program, "node", "cordon", "one") // so that the sandbox runs on the other node
	inside(one, 0, program, "sandbox", "create", "--network", "backend")
	if out := inside(two, 6, program, "reset", "--yes"); !strings.Contains(out, "sandbox") {
		t.Errorf("reset on a host with a sandbox: %s", out)
	}
	inside(two, 0, program, "reset", "--yes", "--force")
	wiped(t, two)
	if out := inside(one, 0, program, "node", "ls"); slices.Contains(strings.Fields(out), "two") {
		t.Errorf("the server still lists the host: %s", out)
	}
	inside(one, 0, program, "reset", "--yes", "--force")
	wiped(t, one)
}

// wiped checks that a reset left nothing on a host with a private file system.
func wiped(t *testing.T, m *harness.Machine) {
	t.Helper()
	if left, err := os.ReadDir(m.DataDir()); err != nil || len(left) > 0 {
		t.Errorf("%s: left in the data directory: %v, %v", m.Name, left, err)
	}
	for what, want := range map[string]string{
		"nft list ruleset":                  "",
		"ip -o link | wc -l":                "2\n",
		"ip route show table all proto 199": "",
	} {
		if out, _ := m.Run(context.WithoutCancel(t.Context()), "sh", "-c", what); out != want {
			t.Errorf("%s: %s: %q; want %q", m.Name, what, out, want)
		}
	}
}
