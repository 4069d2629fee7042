package systemd_test

import (
	"strings"
	"testing"
)

// TestClusterTutorial runs the command blocks of the cluster tutorial in order, each on the host that its first line names.
func TestClusterTutorial(t *testing.T) {
	m := readManual(t, "tutorial", "first-cluster")
	lab := manualHosts(t, "first", "second") // the tutorial must not depend on host names
	hosts := map[string]host{"# on server": lab[0], "# on node1": lab[1]}
	for _, h := range lab {
		h.ok(installBinary + "; touch /home/ada/variables; chown ada /home/ada/variables")
	}
	want := map[*block][]string{}
	for command, output := range map[string][]string{
		"cloister up":      {"Cloister is ready"},
		"--token TOKEN":    {"node1 is ready"},
		"cloister node ls": {"node1 ready", "server ready"},
		"sandbox create":   {"base running", "node1"},
		"node drain":       {"1 moved"},
		"cat /tmp/note":    {"base running", "server", "hello"},
	} {
		want[m.find(t, "first-cluster", command)] = output
	}
	for _, b := range m.blocks {
		if b.language != "sh" {
			continue
		}
		h, ok := hosts[b.lines[0]]
		if !ok {
			t.Fatalf("the first line of this block names no host:\n%s", b.text)
		}
		// The reader uses one shell per host, so $ID has to outlive the block.
		b.lines = []string{". ./variables", b.text, `echo "ID=$ID" >variables`}
		out := b.rest(h, want[b]...)
		t.Logf("%s%s", b.text, out)
		if strings.Contains(b.text, "token create") {
			m.values["TOKEN"] = tokenFlag.FindStringSubmatch(out)[1]
		}
	}
	for _, h := range lab {
		h.fails("test -e /var/lib/cloister/node")
	}
}
