package hosts_test

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/johannesboyne/gofakes3"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// TestImagesInBucket fills the disk of a single host. Each evicted template then gets its image back in another way.
func TestImagesInBucket(t *testing.T) {
	t.Parallel()
	const at = "10.99.0.11:9000" // the address of the second host
	c := harness.NewCluster(t, harness.Shape{AllInOne: true, Disk: "4G", Flags: []string{
		"--s3-endpoint", "http://" + at, "--s3-bucket", "kept", "--s3-access-key", "key", "--s3-secret-key", "secret", "--reserved-disk", "2GiB",
	}})
	bucket, dir := c.ServeBucket(at), t.TempDir()
	run := func(want string, args ...string) {
		t.Helper()
		if out, code := c.Server.CLI(t.Context(), args...); code != 0 || !strings.Contains(out, want) {
			t.Fatalf("%v: exit code %d, output %q, want %q", args, code, out, want)
		}
	}
	use := func(template, file string) {
		t.Helper()
		box, err := c.Client().CreateSandbox(t.Context(), client.CreateSandboxRequest{Template: template})
		if err != nil {
			t.Fatal(err)
		}
		run(file, "sandbox", "exec", box.ID, "cat /"+file)
		run("", "sandbox", "kill", box.ID)
	}
	names, passphrase := []string{"created", "parent", "pushed", "bundled", "restarted", "restored", "failover"}, filepath.Join(dir, "passphrase")
	for _, name := range names {
		if err := addFile(t.Context(), c.Client(), "base", name); err != nil {
			t.Fatal(err)
		}
		run("", "template", "placement", name, "on_demand") // also with several servers
	}
	if err := os.WriteFile(passphrase, []byte("correct horse battery\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	run("created", "backup", "create", "--all=false", dir, "--backup-passphrase-file", passphrase)
	if err := addFile(t.Context(), c.Client(), "base", "newer"); err != nil {
		t.Fatal(err)
	}
	run("", "template", "placement", "newer", "on_demand")
	set := newImageSet(t, c.Server)
	for _, name := range []string{"task1", "task2"} {
		set.build(c, name, "--bare")
		run("", "template", "placement", name, "on_demand")
		names = append(names, name)
	}
	fillUntilEvicted(t, c, len(names)+1)

	for _, name := range names[len(names)-2:] {
		run("", "sandbox", "kill", set.start(c, name))
		run("", "template", "rm", name)
	}
	names = names[:len(names)-2]
	use("created", "created")
	if err := addFile(t.Context(), c.Client(), "parent", "child"); err != nil {
		t.Fatal(err)
	}
	use("child", "parent")
	run("", "template", "push", "pushed", "oci:"+filepath.Join(dir, "pushed"))
	run("", "bundle", "create", filepath.Join(dir, "bundle"), "--template", "bundled", "--key", filepath.Join(dir, "key"))

	c.Server.Kill()
	c.Server.Again()
	use("restarted", "restarted")

	c.Server.Signal(os.Interrupt)
	run("moved aside", "restore", "--replace", dir, "--backup-passphrase-file", passphrase)
	use("restored", "restored")
	if out, code := c.Server.CLI(t.Context(), "restore", "finish"); code == 0 || strings.Count(out, "deleted from the bucket") != 1 {
		t.Fatalf("finish without confirmation: exit code %d, output %q, want the image of the newer template", code, out)
	}
	run("", "restore", "finish", "--yes")
	run("", "down")
	c.Server.Again()

	first := c.Server
	c.AddServer("second")
	c.AddServer("third")
	c.Leader()
	first.Kill()
	c.Leader()
	use("failover", "failover")

	for _, name := range names {
		run("", "template", "rm", name)
	}
	c.Wait("an empty bucket", func(context.Context) bool {
		list, err := bucket.ListBucket("kept", nil, gofakes3.ListBucketPage{})
		return err == nil && len(list.Contents) == 0
	})
}

// fillUntilEvicted leaves the server's host less than reserved-disk until it has evicted a number of images.
func fillUntilEvicted(t *testing.T, c *harness.Cluster, count int) {
	t.Helper()
	filler := filepath.Join(c.Server.DataDir(), "filler")
	if out, err := exec.CommandContext(t.Context(), "fallocate", "-l", "2G", filler).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	c.Wait("the evictions", func(context.Context) bool { return len(c.Server.LogLines("image evicted", count)) == count })
	if err := os.Remove(filler); err != nil {
		t.Fatal(err)
	}
	c.Wait("free disk space", func(ctx context.Context) bool {
		n, err := c.Node(ctx, c.Server)
		return err == nil && n.DiskPressure == ""
	})
}
