package hosts_test

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// TestBackupsOfThreeServers continues the schedule after a failover, on a leader that lacks the directory. It then loses all servers,
// restores a backup that a standby has requested, and adds the other servers again before the restore is finished.
func TestBackupsOfThreeServers(t *testing.T) {
	dir, manual, passphrase := filepath.Join(t.TempDir(), "backups"), t.TempDir(), filepath.Join(t.TempDir(), "passphrase")
	if err := os.WriteFile(passphrase, []byte("correct horse battery\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	c := threeServers(t, harness.Shape{Nodes: 1, Flags: []string{"--backup-to", dir, "--backup-passphrase-file", passphrase}})
	box, first := pinnedSandbox(t, c, "", c.Nodes[0]), c.Leader()
	next := c.Others(first)[1] // it has not been a single server
	if err := os.RemoveAll(dir); err != nil {
		t.Fatal(err)
	}
	mustRun(t, first, "server", "step-down", "--to", next.Name)
	c.Wait("a backup by the new leader", func(ctx context.Context) bool {
		st, err := first.Client().GetStatus(ctx)
		return err == nil && strings.HasSuffix(st.Backup.Location, " on "+next.Name)
	})
	mustRun(t, first, "project", "create", "kept")
	mustRun(t, first, "backup", "create", manual+"/", "--backup-passphrase-file", passphrase)
	newer, err := first.Client().CreateSnapshot(t.Context(), pinnedSandbox(t, c, "", first).ID, client.CreateSnapshotRequest{})
	if err != nil {
		t.Fatal(err)
	}

	for _, m := range c.Servers {
		m.Signal(syscall.SIGKILL)
	}
	mustRun(t, next, "restore", manual, "--replace", "--no-start", "--backup-passphrase-file", passphrase)
	next.Again()
	c.Server = next
	c.Wait("the node to return", func(ctx context.Context) bool { return nodeState(ctx, c, c.Nodes[0]) == "ready" })
	mustRun(t, next, "project", "show", "kept")
	for _, m := range c.Others(next) {
		out, code := joinServer(t, next, m, c.Token("server").Text)
		hasAll(t, out, code, 0, "joined as server")
		m.Again()
	}
	mustRun(t, c.Leader(), "server", "step-down")
	c.Wait("another leader to list the newer snapshot "+newer.TemplateID, func(ctx context.Context) bool {
		r, err := first.Client().GetRestore(ctx)
		return err == nil && r.Pending && len(r.Differences) == 1 && r.Differences[0].Kind == "snapshot"
	})
	mustRun(t, c.Leader(), "restore", "finish", "--yes")
	mustRun(t, first, "sandbox", "exec", box.ID, "true")
}
