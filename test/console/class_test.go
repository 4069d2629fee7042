package console_test

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/test/emulator"
	"github.com/cloister-dev/cloister/test/harness"
)

// TestClass runs pages/class.ts: an instructor and two participants work with Linux VMs.
func TestClass(t *testing.T) {
	harness.InstallPackages(t, filepath.Join(harness.Root(), "test", "console"))
	c := harness.NewCluster(t, harness.Shape{AllInOne: true, Nodes: 1, Flags: []string{"--pool-min", "0", "--pool-max", "0"}})
	for _, command := range []string{"user create ada --role admin", "user create bob --role member", "image add linux " + emulator.PersistentDisk(t)} {
		if out, code := c.Server.CLI(t.Context(), strings.Fields(command)...); code != 0 {
			t.Fatalf("cloister %s: exit code %d: %s", command, code, out)
		}
	}
	out, code := laptop(t, c).Run(t.Context(), "env", "CONSOLE_CLASS=1", "CONSOLE_URL=http://127.0.0.1:3000/console/", "CONSOLE_CHROMIUM="+shell,
		"CONSOLE_LINK="+invite(t, c, "ada"), "CONSOLE_OTHER_LINK="+invite(t, c, "bob"), "CONSOLE_STATE="+t.TempDir(),
		"CONSOLE_RESULTS="+filepath.Join(harness.Root(), "bin", "class-results"),
		"node", "node_modules/@playwright/test/cli.js", "test", "--project", "class")
	if t.Log(out); code != 0 {
		t.Fatalf("exit code %d", code)
	}
}
