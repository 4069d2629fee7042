package hosts_test

import (
	"context"
	"encoding/json"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// TestBackupAndRestore loses the server and its disk, and restores it from a bucket. A node joined after the backup, and got a sandbox,
// a snapshot and volumes.
func TestBackupAndRestore(t *testing.T) {
	t.Parallel()
	const bucketAddress = "10.99.0.12:9000" // the address of the third host
	ctx, c := t.Context(), harness.NewCluster(t, harness.Shape{Nodes: 1, Flags: []string{"--certificate-life", "20s"}})
	c.ServeBucket(bucketAddress)
	passphrase := filepath.Join(t.TempDir(), "passphrase")
	if err := os.WriteFile(passphrase, []byte("correct horse battery\r\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	run := func(want string, args ...string) string {
		t.Helper()
		out, code := c.Server.CLI(ctx, args...)
		if code != 0 || !strings.Contains(out, want) {
			t.Fatalf("%s: exit code %d, output %q, want %q", strings.Join(args, " "), code, out, want)
		}
		return out
	}
	bucket := []string{"s3://kept/backups", "--s3-endpoint", "http://" + bucketAddress, "--backup-passphrase-file", passphrase}
	run("", "key", "create", "before")
	run("", "network", "create", "web")
	run("", "project", "create", "research")
	run("none", "status")
	run("created s3://kept/backups/cloister-", append([]string{"backup", "create"}, bucket...)...)
	run("s3://kept/backups/cloister-", "status")
	run("manual", append([]string{"backup", "ls"}, bucket...)...)

	late := c.Join(c.Lab.Machine("late"), "node")
	c.Wait("the new node", func(ctx context.Context) bool { n, err := c.Node(ctx, late); return err == nil && n.State == "ready" })
	box := sandboxWith(t, c, late, map[string]string{"cloister.dev/network": "web"})
	run("", "sandbox", "exec", "-u", "root", box.ID, "echo newer > /newer")
	run("", "sandbox", "snapshot", box.ID, "--name", "newer")
	run("", "volume", "create", "newer")
	run("", "volume", "cp", passphrase, "newer:/file")
	run("", "volume", "create", "private", "--project", "research")

	before := lastEventID(t, c)

	c.Server.Kill()
	if err := os.RemoveAll(c.Server.DataDir()); err != nil {
		t.Fatal(err)
	}
	run("can be restored", append([]string{"backup", "verify"}, bucket...)...)
	run("restored", append([]string{"restore", "--advertise", net.JoinHostPort(c.Server.Addr.String(), "3003")}, bucket...)...)
	run("before", "key", "ls")
	run("pending", "status")
	c.Wait("the node that the backup lacks", func(ctx context.Context) bool { n, err := c.Node(ctx, late); return err == nil && n.State == "ready" })

	var differences []client.RestoreDifference
	c.Wait("the snapshot and the volumes", func(ctx context.Context) bool {
		r, err := c.Client().GetRestore(ctx)
		differences = r.Differences
		return err == nil && len(differences) == 3 && differences[0].Kind == "snapshot" && differences[1].Kind == "volume"
	})
	if out, code := c.Server.CLI(ctx, "restore", "finish"); code != 2 || !strings.Contains(out, differences[0].ID) {
		t.Errorf("finish without confirmation: exit code %d, output %q", code, out)
	}
	run("adopted", "restore", "adopt", differences[0].ID, "adopted")
	for _, d := range differences[1:] {
		run("adopted", "restore", "adopt", d.ID)
	}
	run("private", "volume", "ls", "--project", "research")
	run("match the nodes", "restore", "finish")
	if after := lastEventID(t, c); after < before+1000 {
		t.Errorf("the last event has the ID %d, and had %d before the restore; want a gap", after, before)
	}
	checkRestored(t, c, box, run)
}

func lastEventID(t *testing.T, c *harness.Cluster) int64 {
	t.Helper()
	all, err := c.Client().ListEvents(t.Context(), client.ListEventsOptions{})
	if err != nil || len(all) == 0 {
		t.Fatalf("%d events, %v", len(all), err)
	}
	return max(all[0].ID, all[len(all)-1].ID)
}

// checkRestored checks that everything from after the backup works.
func checkRestored(t *testing.T, c *harness.Cluster, box client.Sandbox, run func(want string, args ...string) string) {
	t.Helper()
	run("newer", "sandbox", "exec", box.ID, "cat /newer")
	var fork client.Sandbox
	if err := json.Unmarshal([]byte(run("", "sandbox", "create", "--template", "adopted", "--volume", "newer:/data", "-o", "json")), &fork); err != nil {
		t.Fatal(err)
	}
	run("newer\ncorrect horse", "sandbox", "exec", fork.ID, "cat /newer /data/file")
	if other := sandboxWith(t, c, c.Nodes[0], map[string]string{"cloister.dev/network": "web"}); other.NetworkAddress == box.NetworkAddress {
		t.Errorf("two sandboxes have the address %s", box.NetworkAddress)
	}
	c.Wait("the renewal of the certificate of the node that joined after the backup", func(ctx context.Context) bool {
		members, err := c.Client().ListMembers(ctx)
		return err == nil && slices.ContainsFunc(members, func(m client.ClusterMember) bool { return m.Name == "late" && len(m.KeyFingerprint) == 64 })
	})
	run("", "audit", "verify")
}

// TestScheduledBackups restores a single host in place, from a scheduled backup, while a sandbox runs.
func TestScheduledBackups(t *testing.T) {
	t.Parallel()
	ctx, dir, passphrase := t.Context(), t.TempDir(), filepath.Join(t.TempDir(), "passphrase")
	if err := os.WriteFile(passphrase, []byte("correct horse battery\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	c := harness.NewCluster(t, harness.Shape{AllInOne: true})
	box, err := c.Client().CreateSandbox(ctx, client.CreateSandboxRequest{TimeoutSeconds: 900})
	if err != nil {
		t.Fatal(err)
	}
	c.Server.Signal(os.Interrupt)
	c.Server.Again("--backup-to", dir, "--backup-passphrase-file", passphrase)
	c.Wait("a scheduled backup", func(ctx context.Context) bool {
		st, err := c.Client().GetStatus(ctx)
		return err == nil && strings.HasPrefix(st.Backup.Location, dir)
	})
	for _, step := range []struct {
		args, want string
		code       int
	}{
		{"backup ls", "scheduled", 0},
		{"backup verify", "can be restored", 0},
		{"key create newer", "", 0},
		{"restore --replace " + dir, "", 6}, // the daemon is running
		{"down", "", 0},
		{"restore " + dir, "", 6},
		{"restore --replace " + dir, "moved aside", 0},
		{"restore finish", "match the nodes", 0},
		{"key show newer", "", 3},
		{"sandbox exec " + box.ID + " uname", "Linux", 0},
	} {
		if out, code := c.Server.CLI(ctx, strings.Fields(step.args)...); code != step.code || !strings.Contains(out, step.want) {
			t.Fatalf("%s: exit code %d, output %q; want %d and %q", step.args, code, out, step.code, step.want)
		}
	}
}
