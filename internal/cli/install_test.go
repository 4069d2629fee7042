package cli

import (
	"strings"
	"testing"
)

// TestInstallRejectsInvalidInput covers the errors that are reported before any host is contacted.
func TestInstallRejectsInvalidInput(t *testing.T) {
	w := newWorld(t)
	w.env = append(w.env, "HOME="+t.TempDir())
	good := writeFile(t, "hosts.ini", "[server]\na ansible_host=192.0.2.1\n")
	for _, tc := range []struct {
		args []string
		want string
	}{
		{[]string{"install"}, "an inventory is required, such as -i"},
		{[]string{"install", "--mode", "two"}, `mode "two": must be all-in-one or multi-node`},
		{[]string{"install", "-i", writeFile(t, "hosts.ini", "[server]\nA\n")}, "hosts.ini:2:1: host A: names are lower-case: use a"},
		{[]string{"doctor", "-i", writeFile(t, "hosts.ini", "")}, "hosts.ini:1:1: no host is in [server]"},
		{[]string{"install", "-i", good, "--config", writeFile(t, "c.yaml", "node-name: x")}, "setting node-name comes from the inventory"},
		{[]string{"install", "-i", good, "--config", writeFile(t, "c.yaml", "a: [")}, "c.yaml"},
		{[]string{"install", "-i", good, "--config", writeFile(t, "c.yaml", "\npool-mim: 2")}, "c.yaml: line 2: unknown setting \"pool-mim\"; did you mean pool-min?"},
		{[]string{"install", "-i", good, "--offline"}, "e2bdev/base:latest, debian:trixie would be downloaded"},
		{[]string{"install", "-i", good, "--offline", "--config", writeFile(t, "c.yaml", "base-sources: [dir:/x, app]")}, "app would be downloaded"},
		{[]string{"install", "-i", good, "--bundle", good}, "requires --signed-by KEY"},
		{[]string{"install", "-i", good, "--bundle", good, "--signed-by", "x"}, "not a bundle"},
		{[]string{"reset", "-i", good, "--force"}, "pass --yes"},
		{[]string{"bundle", "import", good}, "--signed-by KEY is required"},
	} {
		if r := w.do(tc.args...); r.code != exitUsage || !strings.Contains(r.err, tc.want) {
			t.Errorf("%q: %+v; want %s", tc.args, r, tc.want)
		}
	}
}
