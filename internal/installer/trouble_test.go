package installer

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/daemon/preflight"
	"github.com/cloister-dev/cloister/internal/installer/sshexec"
)

// TestClosedPorts checks that a host that cannot reach the server is rejected before any change. A node that the server cannot dial is
// accepted.
func TestClosedPorts(t *testing.T) {
	c := newFakeCluster(t, 3, 0)
	c.write(filepath.Join(c.states, "m1", "silent"), `"127.0.0.1:3003"`)
	c.write(filepath.Join(c.states, "m0", "silent"), `"127.0.0.1:3004"`)
	p, out := c.install(t.Context())
	if w := p.Hosts[1]; !strings.Contains(w.Refused, "ports: m1 cannot reach 127.0.0.1:3003; open these TCP ports") || len(w.Steps) > 0 {
		t.Errorf("node that cannot reach the server: %+v", w)
	}
	if _, err := os.Stat(filepath.Join(c.states, "m1", StepProgram)); err == nil {
		t.Error("the binary was installed on a rejected host")
	}
	w := p.Hosts[0]
	warned := slices.ContainsFunc(w.Findings, func(f preflight.Finding) bool {
		return f.Check == "ports" && f.Level == preflight.LevelWarn && strings.Contains(f.Detail, "m0 cannot reach 127.0.0.1:3004")
	})
	if w.Refused != "" || !warned || out.Hosts[2].Error != "" {
		t.Errorf("server that cannot reach its nodes: %+v, %+v", w, out.Hosts)
	}
}

// TestServerFailsToRestart changes the settings of a running cluster. The node must not get settings with which the server did not start.
func TestServerFailsToRestart(t *testing.T) {
	c := newFakeCluster(t, 2, 0)
	c.install(t.Context())
	for _, host := range []string{"m0", "m1"} {
		if err := os.Remove(filepath.Join(c.states, host, StepSettings)); err != nil {
			t.Fatal(err)
		}
	}
	c.write(filepath.Join(c.states, "m0", "die"), StepRestart)
	_, out := c.install(t.Context())
	if _, err := os.Stat(filepath.Join(c.states, "m1", StepSettings)); err == nil || !strings.Contains(out.Hosts[1].Error, "server m0 failed") {
		t.Errorf("%+v; want the node to be left unchanged", out.Hosts)
	}
}

// TestServerRespondsAfterThePlan repeats an installation whose running server gave no facts, as one without a leader does. The outcome
// must have its address, or the smoke test would be skipped.
func TestServerRespondsAfterThePlan(t *testing.T) {
	c := newFakeCluster(t, 2, 0)
	c.install(t.Context())
	if p, out := c.install(t.Context()); p.Changes() || out.Failed() || out.APIURL == "" {
		t.Errorf("%+v, %+v; want no changes, and the address of the API", p.Hosts, out)
	}
	c.write(filepath.Join(c.states, "m0", "unavailable"), "")
	if _, out := c.install(t.Context()); !strings.Contains(out.Hosts[0].Error, "no leader") {
		t.Errorf("%+v; want a failure of the server that still does not respond", out.Hosts)
	}
}

// TestRemoveChecksAllHosts checks that nothing is removed if one host fails its check.
func TestRemoveChecksAllHosts(t *testing.T) {
	c := newFakeCluster(t, 3, 0)
	if _, out := c.install(t.Context()); out.Failed() {
		t.Fatalf("%+v", out.Hosts)
	}
	c.write(filepath.Join(c.states, "m1", "busy"), "")
	for _, tc := range []struct {
		force bool
		left  int
	}{{false, 3}, {true, 0}} {
		in, err := New(Config{Inventory: c.file, Dialer: &sshexec.Dialer{Hosts: c.known}, Binary: c.program, Notify: func(string, string) {}})
		if err != nil {
			t.Fatal(err)
		}
		failed := in.Remove(t.Context(), tc.force)
		in.Close(t.Context())
		running, err := filepath.Glob(filepath.Join(c.states, "*", StepStart))
		if err != nil || len(running) != tc.left || (failed["m1"] == "there are 2 sandboxes") == tc.force || len(failed) > 1 {
			t.Errorf("force %t: failed %v, left %q, %v; want %d", tc.force, failed, running, err, tc.left)
		}
	}
}

// TestSizesByRole checks that the recommended size of a server exceeds that of a node.
func TestSizesByRole(t *testing.T) {
	v := list(t, "[server]\ns\n[node]\nn")
	for _, tc := range []struct {
		machine, processors int
		memory, disk        int64
		want                preflight.Level
	}{
		{0, 8, 16, 300, preflight.LevelOK},
		{0, 7, 16, 300, preflight.LevelWarn},
		{0, 8, 8, 300, preflight.LevelWarn},
		{0, 8, 16, 200, preflight.LevelWarn},
		{1, 4, 8, 40, preflight.LevelOK},
		{1, 3, 8, 40, preflight.LevelWarn},
		{1, 4, 4, 40, preflight.LevelWarn},
		{1, 4, 8, 20, preflight.LevelWarn},
	} {
		f := evalSize(&v.Hosts[tc.machine], &Facts{CPUs: tc.processors, MemoryBytes: tc.memory * gib, DiskBytes: tc.disk * gib})
		if f.Level != tc.want || (f.Remedy == "") != (tc.want == preflight.LevelOK) {
			t.Errorf("%+v: %+v", tc, f)
		}
	}
}
