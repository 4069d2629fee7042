package hosts_test

import (
	"cmp"
	"context"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// appender is a sandbox whose process appends numbered lines to a file that it keeps open in a volume.
type appender struct{ id, volume, file string }

func startAppender(t *testing.T, m *harness.Machine, volume, file string) appender {
	t.Helper()
	a := appender{strings.TrimSpace(mustRun(t, m, "sandbox", "create", "--timeout", "30m", "--volume", volume+":/data")), volume, file}
	mustRun(t, m, "sandbox", "exec", "-u", "root", a.id, "(exec >>/data/"+file+"; i=0; while i=$((i+1)); do echo $i; sleep 0.05; done) >/dev/null 2>&1 &")
	return a
}

// check waits for a new line, and fails if one is missing or repeated.
func (a appender) check(t *testing.T, c *harness.Cluster) {
	t.Helper()
	var first, lines []string
	c.Wait("a new line in volume "+a.volume, func(ctx context.Context) bool {
		out, code := c.Server.CLI(ctx, "sandbox", "exec", "-u", "root", a.id, "cat /data/"+a.file)
		if code != 0 {
			return false
		}
		if lines = strings.Fields(out[:strings.LastIndex(out, "\n")+1]); first == nil {
			first = lines
		}
		return len(lines) > len(first)
	})
	for i, line := range lines {
		if line != strconv.Itoa(i+1) {
			t.Fatalf("line %d of %s in volume %s is %q", i+1, a.file, a.volume, line)
		}
	}
}

// TestDrainEmptiesNode drains a node with every kind of volume and a VM. It then loses the other node, with a paused sandbox.
func TestDrainEmptiesNode(t *testing.T) {
	t.Parallel()
	common := t.TempDir() // the hosts of a lab share the test's file system
	c := harness.NewCluster(t, harness.Shape{Nodes: 2, Flags: fastFailureFlags("--storage-dirs", common)})
	from, to := c.Nodes[0], c.Nodes[1]
	run := func(args ...string) string { t.Helper(); return mustRun(t, c.Server, args...) }
	run("node", "cordon", to.Name)
	run("storage-class", "create", "common", "--driver", "path", "-p", "dir="+common)
	run("volume", "create", "everywhere", "--class", "common", "--shared")
	run("volume", "create", "single", "--class", "common")
	run("volume", "create", "disk", "--class", "common", "--size", "32MiB")
	run("volume", "create", "local", "--shared")
	reachable := []appender{startAppender(t, c.Server, "everywhere", "log"), startAppender(t, c.Server, "single", "log")}
	local := []appender{startAppender(t, c.Server, "local", "one"), startAppender(t, c.Server, "local", "two")}
	disk := startAppender(t, c.Server, "disk", "log")
	run("image", "add", "small", smallDisk(t))
	run("vm", "create", "one", "--image", "small", "--memory", "64MiB", "--disk", "64MiB")
	run("node", "uncordon", to.Name)

	out, code := try(t, c.Server, "node", "drain", from.Name, "--dry-run")
	for i := range reachable {
		hasAll(t, out, code, 0, reachable[i].id+" base", "sandbox "+local[i].id+" stays", "volume local stays", "VM one stays")
	}
	out, code = try(t, c.Server, "node", "drain", from.Name, "--dry-run", "--all")
	if hasAll(t, out, code, 0, "volume local moves", "VM one moves"); strings.Contains(out, "stays") {
		t.Errorf("with --all, something stays: %s", out)
	}

	checkLockBlocksMove(t, c, from, reachable[0])
	out, code = try(t, c.Server, "node", "drain", from.Name, "--all")
	hasAll(t, out, code, 0, "1 volume moved, 1 VM moved")
	for _, a := range slices.Concat(local, reachable, []appender{disk}) {
		if box, err := c.Client().GetSandbox(t.Context(), a.id); err != nil || box.State != "running" || c.Machine(box.NodeID) != to {
			t.Fatalf("the sandbox with volume %s: %+v, %v", a.volume, box, err)
		}
		a.check(t, c)
	}
	if v, err := c.Client().GetVM(t.Context(), "one"); err != nil || c.Machine(v.NodeID) != to {
		t.Errorf("the VM: %+v, %v", v, err)
	}
	if left, _ := filepath.Glob(filepath.Join(from.DataDir(), "node", "volumes", "vol_*", "files")); len(left) > 0 {
		t.Errorf("the drained node still has %s", left)
	}

	run("node", "uncordon", from.Name)
	checkRecoveryWithVolumes(t, c, to, reachable)
}

// checkLockBlocksMove starts a drain while a sandbox holds a lock in a volume that both nodes mount. It then releases the lock.
func checkLockBlocksMove(t *testing.T, c *harness.Cluster, from *harness.Machine, a appender) {
	t.Helper()
	sh := func(script string) { t.Helper(); mustRun(t, c.Server, "sandbox", "exec", "-u", "root", a.id, script) }
	mustRun(t, c.Server, "volume", "cp", "/usr/bin/flock", a.volume+":/flock") // the template lacks it
	sh("set -e; cat /data/flock >/bin/flock; chmod +x /bin/flock; exec 9>/data/lock; flock 9; (until [ -e /tmp/release ]; do sleep 0.1; done) >/dev/null 2>&1 &")
	if _, err := c.Client().DrainNode(t.Context(), from.Name, client.DrainNodeRequest{}); err != nil {
		t.Fatal(err)
	}
	c.Wait("the drain to report the lock", func(ctx context.Context) bool {
		n, err := c.Node(ctx, from)
		return err == nil && slices.ContainsFunc(n.Drain.Failed, func(f client.DrainFailure) bool {
			return f.ID == a.id && strings.Contains(f.Reason, "releases the lock")
		})
	})
	sh("! flock -n /data/lock sleep 0 && : >/tmp/release && flock /data/lock sleep 0")
}

// checkRecoveryWithVolumes pauses sandboxes whose volumes outlive their node, loses that node, and resumes them.
func checkRecoveryWithVolumes(t *testing.T, c *harness.Cluster, lost *harness.Machine, all []appender) {
	t.Helper()
	for _, a := range all {
		mustRun(t, c.Server, "sandbox", "pause", a.id)
		c.Wait("the replica", func(ctx context.Context) bool {
			events, _ := c.Client().ListEvents(ctx, client.ListEventsOptions{SandboxID: a.id})
			return len(events) > 0 && slices.MaxFunc(events, func(x, y client.Event) int { return cmp.Compare(x.ID, y.ID) }).Type == "replicated"
		})
	}
	lost.Kill()
	c.Wait("the node to be down", func(ctx context.Context) bool { n, err := c.Node(ctx, lost); return err == nil && n.State == "down" })
	mustRun(t, c.Server, "node", "rm", "--force", lost.Name)
	for _, a := range all {
		mustRun(t, c.Server, "sandbox", "resume", a.id)
		a.check(t, c)
	}
}
