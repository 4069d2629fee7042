package hosts_test

import (
	"context"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/test/harness"
)

// backedUpHost returns a single host with the settings for backups to dir, and a function that checks a command's result.
func backedUpHost(t *testing.T, flags ...string) (c *harness.Cluster, dir string, run func(succeeds bool, want string, args ...string) string) {
	t.Helper()
	dir = t.TempDir()
	passphrase := filepath.Join(dir, "passphrase")
	if err := os.WriteFile(passphrase, []byte("correct horse battery\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	c = harness.NewCluster(t, harness.Shape{AllInOne: true, Flags: append(flags, "--backup-to", dir, "--backup-passphrase-file", passphrase)})
	return c, dir, func(succeeds bool, want string, args ...string) string {
		t.Helper()
		if args[0] == "backup" || args[0] == "restore" {
			args = append(args, "--backup-passphrase-file", passphrase)
		}
		out, code := try(t, c.Server, args...)
		if (code == 0) != succeeds || !strings.Contains(out, want) {
			t.Errorf("%s: exit code %d, output %.1000q; want %q", strings.Join(args, " "), code, out, want)
		}
		return out
	}
}

func TestRestoreFindsNodeData(t *testing.T) {
	t.Parallel()
	c, dir, run := backedUpHost(t, "--backup-interval", "0s")
	const unmarked = "cloister-20200101T000000Z.tar.zst.age" // as 0.4 names it
	run(true, "created", "backup", "create", "--all=false", dir)
	run(true, "backup-all", "status")
	run(true, "created", "backup", "create", filepath.Join(dir, unmarked))
	run(true, "", "down", "--purge", "--yes")
	c.Server.Kill()
	run(false, unmarked, "restore", "--no-start", dir)
	run(true, "node data", "restore", "--no-start", filepath.Join(dir, unmarked))
	run(true, "restored", "restore", "--no-start", "--replace", dir)
}

// TestBackupDespiteVolumes has an upload that does not end, and a volume that cannot be copied.
func TestBackupDespiteVolumes(t *testing.T) {
	t.Parallel()
	c, dir, run := backedUpHost(t)
	c.Wait("the scheduled backup", func(context.Context) bool {
		out, _ := try(t, c.Server, "backup", "ls", dir)
		return strings.Contains(out, "whole host")
	})
	run(true, "node data", "backup", "verify", dir)

	run(true, "", "volume", "create", "deep")
	deep, _ := filepath.Glob(filepath.Join(c.Server.DataDir(), "node", "volumes", "vol_*", "files"))
	if out, code := c.Server.Run(t.Context(), "mkdir", "-p", deep[0]+strings.Repeat("/"+strings.Repeat("d", 250), 270)); code != 0 {
		t.Fatalf("%.200s", out)
	}
	run(true, "", "volume", "create", "busy")
	body, feed := io.Pipe()
	var upload sync.WaitGroup
	upload.Go(func() { volumeRequest(t, c, http.MethodPut, "busy/file?path=file", body) })
	upload.Go(func() {
		for chunk, err := pattern(16<<10), error(nil); err == nil; <-time.After(time.Millisecond) {
			_, err = feed.Write(chunk)
		}
	})
	id := filepath.Base(filepath.Dir(deep[0]))
	if out := run(true, id, "backup", "create", "--all", dir); strings.Count(out, "warning") != 1 {
		t.Errorf("want only one volume left out: %.1000s", out)
	}
	_ = feed.Close()
	upload.Wait()
	run(true, id, "status")
	run(true, id, "backup", "verify", dir)
}
