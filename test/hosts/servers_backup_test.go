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
	out, code := try(t, first, "backup", "verify", manual, "--backup-passphrase-file", passphrase)
	hasAll(t, out, code, 0, "servers: 3")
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

// TestRestoreBesideTheOldLeader restores the backup of a launched cluster on a standby, and then on an empty host. Each time, the leader
// that wrote the backup must be able to join again with its name and ID.
func TestRestoreBesideTheOldLeader(t *testing.T) {
	dir, passphrase := t.TempDir()+"/", filepath.Join(t.TempDir(), "passphrase")
	if err := os.WriteFile(passphrase, []byte("correct horse battery\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	l := newLaunchLab(t, "one", "two", "three", "four")
	l.launch(1)
	l.launch(2, l.hosts[0].Addr.String())
	l.Wait("a ready learner", func(ctx context.Context) bool {
		all, err := l.Client().ListServers(ctx)
		return err == nil && len(all.Servers) == 2 && all.Servers[0].State == "ready" && all.Servers[1].State == "ready"
	})
	box := pinnedSandbox(t, l.Cluster, "", l.hosts[0])
	l.run(1, "backup", "create", dir, "--backup-passphrase-file", passphrase)
	for _, on := range []struct {
		id    int
		flags []string
	}{{2, []string{"--replace"}}, {4, []string{"--name", "four", "--id", "4"}}} {
		l.run(2, "down")
		l.run(1, "down")
		l.Server = l.hosts[on.id-1]
		l.run(on.id, append([]string{"restore", dir, "--backup-passphrase-file", passphrase}, on.flags...)...)
		l.run(1, "join", l.Server.Addr.String(), "--role", "server", "--token", l.Token("server").Text, "--detach")
		l.Wait("the sandbox of the old leader", func(ctx context.Context) bool { return state(ctx, l.Server, box.ID) == "running" })
		if self := persist(t, l.Server.Client().GetLocalHost); self.Name != l.Server.Name || int(self.Number) != on.id {
			t.Errorf("%s was restored as %+v", l.Server.Name, self)
		}
	}
}
