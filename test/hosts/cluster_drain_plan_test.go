package hosts_test

import (
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/test/harness"
)

func TestDrainPlan(t *testing.T) {
	m := harness.NewCluster(t, harness.Shape{AllInOne: true}).Server
	run := func(args ...string) string { t.Helper(); return strings.TrimSpace(mustRun(t, m, args...)) }
	run("volume", "create", "busy")
	run("volume", "create", "idle")
	plain, mounter := run("sandbox", "create"), run("sandbox", "create", "--volume", "busy:/data")
	run("image", "add", "small", smallDisk(t))
	run("vm", "create", "one", "--image", "small", "--memory", "64MiB", "--disk", "64MiB")

	out, code := try(t, m, "node", "drain", m.Name, "--dry-run")
	hasAll(t, out, code, 0, "sandbox "+plain+" stays: no other node", "sandbox "+mounter+" stays", "volume busy stays: sandbox "+mounter, "volume idle stays", "VM one stays", "no other node is ready")
	out, code = try(t, m, "node", "drain", m.Name, "--dry-run", "--force")
	hasAll(t, out, code, 0, "sandbox "+mounter+" is killed", "volume busy stays: no other node")
	if out, code = try(t, m, "node", "drain", m.Name, "--dry-run", "-o", "json"); code != 0 || strings.Contains(out, `"`+mounter+`"`) {
		t.Errorf("exit code %d, want 0 and no move of the sandbox with a volume: %s", code, out)
	}
}
