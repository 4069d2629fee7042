package hosts_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// damagePause changes one byte in the pages of a paused sandbox, once they have a checksum.
func damagePause(t *testing.T, c *harness.Cluster, m *harness.Machine, id string) {
	t.Helper()
	var found []string
	c.Wait("the checksums", func(context.Context) bool {
		found, _ = filepath.Glob(filepath.Join(m.DataDir(), "node", "snapshots", "pause-"+id+"*", "checksums.json"))
		return len(found) == 1
	})
	f, err := os.OpenFile(filepath.Join(filepath.Dir(found[0]), "state", "pages.img"), os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	b := []byte{0}
	_, readErr := f.ReadAt(b, 100)
	_, err = f.WriteAt([]byte{^b[0]}, 100)
	if err := errors.Join(readErr, err, f.Close()); err != nil {
		t.Fatal(err)
	}
}

// TestDamagedPauseIsNotSpread damages a paused sandbox before its first replica, and two more after theirs.
func TestDamagedPauseIsNotSpread(t *testing.T) {
	t.Parallel()
	c := harness.NewCluster(t, harness.Shape{AllInOne: true, Nodes: 1})
	home, other := c.Nodes[0], c.Server
	paused := func() string {
		id := sandboxOn(t, c, home).ID
		mustRun(t, c.Server, "sandbox", "exec", id, "echo precious >a")
		mustRun(t, c.Server, "sandbox", "pause", id)
		return id
	}
	scrubbed, truncated := paused(), paused()
	c.Wait("the replicas", func(context.Context) bool { return hasReplica(t, c, scrubbed) && hasReplica(t, c, truncated) })
	mustRun(t, c.Server, "node", "cordon", other.Name)
	alone := paused()
	damagePause(t, c, home, alone)
	damagePause(t, c, home, scrubbed)
	damagePause(t, c, home, truncated)

	home.Signal(os.Interrupt)
	mustShell := func(script string) {
		if out, code := home.Run(t.Context(), "sh", "-ec", "cd "+home.DataDir()+"/node/snapshots; "+script); code != 0 {
			t.Fatalf("%s: %s", script, out)
		}
	}
	mustShell("touch -d 2020-01-01 pause-" + scrubbed + "*/checksums.json; truncate -s 1 pause-" + truncated + "*/state/pages.img")
	home.Again()
	mustRun(t, c.Server, "node", "uncordon", other.Name)
	for _, id := range []string{alone, scrubbed} {
		c.Wait("the event", func(context.Context) bool {
			out, _ := try(t, c.Server, "events", "--sandbox", id)
			return strings.Contains(out, "is damaged: pages.img")
		})
	}
	for _, id := range []string{scrubbed, truncated} {
		c.Wait("the recovery", func(ctx context.Context) bool {
			s, err := c.Client().GetSandbox(ctx, id)
			return err == nil && s.State == "paused" && c.Machine(s.NodeID) == other
		})
		persist(t, func(ctx context.Context) (client.Sandbox, error) {
			return c.Client().ResumeSandbox(ctx, id, client.ResumeSandboxRequest{TimeoutSeconds: 600})
		})
		mustRun(t, c.Server, "sandbox", "exec", id, `[ "$(cat a)" = precious ]`)
	}
	if got := state(t.Context(), c.Server, alone); got != "paused" || hasReplica(t, c, alone) {
		t.Errorf("the only copy is %s; want it paused and without a replica", got)
	}
	out, code := try(t, c.Server, "sandbox", "resume", alone)
	if code == 0 || !strings.Contains(out, "--allow-damaged") {
		t.Errorf("its resume: exit code %d, %s", code, out)
	}
}
