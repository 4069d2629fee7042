package hosts_test

import (
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/test/harness"
)

// TestBackupOfWholeHost backs up a host while its guests run, purges it, and uses each kind of object after the restore.
func TestBackupOfWholeHost(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	passphrase, whole := filepath.Join(dir, "passphrase"), filepath.Join(dir, "whole.age")
	if err := os.WriteFile(passphrase, []byte("correct horse battery\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	c := harness.NewCluster(t, harness.Shape{AllInOne: true, Flags: []string{"--storage", "image", "--storage-size", "6GiB"}})
	run := func(want string, args ...string) string {
		t.Helper()
		out, code := try(t, c.Server, args...)
		if code != 0 || !strings.Contains(out, want) {
			t.Fatalf("%s: exit code %d, output %q; want %q", strings.Join(args, " "), code, out, want)
		}
		return strings.TrimSpace(out)
	}
	sh := func(want, id, script string) { t.Helper(); run(want, "sandbox", "exec", "-u", "root", id, script) }
	backup := func(want string, args ...string) {
		t.Helper()
		run(want, append(args, "--backup-passphrase-file", passphrase)...)
	}

	run("", "volume", "create", "shared", "--shared")
	addReflinks(t, c.Server)
	run("", "volume", "create", "sized", "--size", "64MiB")
	paused, running := startAppender(t, c.Server, "shared", "log"), startAppender(t, c.Server, "sized", "log")
	sh("", paused.id, "echo kept > /kept")
	run("", "sandbox", "snapshot", paused.id, "--files", "--name", "saved")
	paused.check(t, c)
	run("", "sandbox", "pause", paused.id)
	run("", "image", "add", "small", smallDisk(t))
	run("", "vm", "create", "one", "--image", "small", "--memory", "64MiB", "--disk", "64MiB")
	talk(t, c.Client(), "one", "", "start 1")

	backup("snapshots, paused sandboxes, volumes and VM disks", "backup", "create", "--all=false", filepath.Join(dir, "server.age"))
	backup("created", "backup", "create", whole)
	if info, err := os.Stat(whole); err != nil || info.Size() > reflinks*reflinkBytes/2 {
		t.Errorf("the backup: %v, %v; want shared blocks only once", info, err)
	}
	running.check(t, c)
	backup("node data", "backup", "verify", whole)

	run("", "down", "--purge", "--yes")
	c.Server.Kill()
	checkTruncatedRestore(t, c.Server, whole, passphrase)
	backup("restored", "restore", whole)
	c.Wait("the paused sandbox", func(ctx context.Context) bool {
		box, err := c.Client().GetSandbox(ctx, paused.id)
		return err == nil && box.State == "paused"
	})
	run("match the nodes", "restore", "finish")
	run("", "sandbox", "resume", paused.id)
	paused.check(t, c)
	sh(fmt.Sprintf("%x", sha256.Sum256(pattern(reflinkBytes))), paused.id, "sha256sum /data/copy-7")
	sh("kept", run("", "sandbox", "create", "--template", "saved"), "cat /kept")
	sh("Linux", run("", "sandbox", "create"), "uname")
	run("1\n2\n", "volume", "cp", "sized:/log", "-")
	run("", "vm", "start", "one")
	talk(t, c.Client(), "one", "", "start 2") // the guest counts its boots on its disk

	run("", "volume", "create", "newer")
	run("", "down")
	backup("this host has its own", "restore", "--replace", "--no-start", whole)
	if dirs, _ := filepath.Glob(filepath.Join(c.Server.DataDir(), "node", "volumes", "vol_*", "files")); len(dirs) != 3 {
		t.Errorf("after a restore in place, the node has the volumes %q; want all three", dirs)
	}
}

const reflinks, reflinkBytes = 64, 8 << 20

// addReflinks fills a host's only volume with files that share their blocks, and do not compress.
func addReflinks(t *testing.T, m *harness.Machine) {
	t.Helper()
	dirs, _ := filepath.Glob(filepath.Join(m.DataDir(), "node", "volumes", "vol_*", "files"))
	if len(dirs) != 1 {
		t.Fatalf("volumes: %q", dirs)
	}
	if err := os.WriteFile(filepath.Join(dirs[0], "copy-0"), pattern(reflinkBytes), 0o600); err != nil {
		t.Fatal(err)
	}
	script := fmt.Sprintf("cd %s && for i in $(seq %d); do cp --reflink=always copy-0 copy-$i || exit; done", dirs[0], reflinks)
	if out, code := m.Run(t.Context(), "sh", "-c", script); code != 0 {
		t.Fatal(out)
	}
}

// checkTruncatedRestore checks that half a backup leaves the host empty.
func checkTruncatedRestore(t *testing.T, m *harness.Machine, backup, passphrase string) {
	t.Helper()
	content, err := os.ReadFile(backup)
	if err == nil {
		err = os.WriteFile(backup+".half", content[:len(content)/2], 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	if out, code := try(t, m, "restore", backup+".half", "--backup-passphrase-file", passphrase); code == 0 || !strings.Contains(out, "truncated") {
		t.Errorf("restore half a backup: exit code %d, output %q", code, out)
	}
	for _, pattern := range []string{"node/*", "storage.img", "server"} {
		if left, _ := filepath.Glob(filepath.Join(m.DataDir(), pattern)); len(left) > 0 {
			t.Errorf("the failed restore left %s", left)
		}
	}
}
