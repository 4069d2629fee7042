package hosts_test

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// TestLostQuorum loses two of three servers, and recovers the cluster on the third. The old servers return later and must have no effect.
func TestLostQuorum(t *testing.T) {
	c := threeServers(t, harness.Shape{Nodes: 1, Programs: []string{workloadDir}})
	node, survivor := c.Nodes[0], c.Others(c.Server)[1]
	lost := c.Others(survivor)
	box := pinnedSandbox(t, c, "", node)
	work(t, c, survivor, box.ID)
	own := pinnedSandbox(t, c, "", survivor) // fetches the template
	persist(t, func(ctx context.Context) (client.Project, error) {
		_, _ = c.Client().CreateProject(ctx, client.CreateProjectRequest{Name: "kept"})
		return survivor.Client().GetProject(ctx, "kept")
	})
	awaitSameAudit(t, c.Servers...)
	c.Wait("the survivor's own copy of the templates", func(context.Context) bool { // it is refreshed every few seconds
		text, _ := os.ReadFile(filepath.Join(survivor.DataDir(), "node", "templates.json"))
		return strings.Contains(string(text), "sha256:")
	})
	if out, code := try(t, survivor, "server", "recover"); code == 0 || !strings.Contains(out, "cloister down") {
		t.Errorf("recover while the daemon runs: exit code %d, %s", code, out)
	}
	for _, m := range lost {
		m.Signal(syscall.SIGKILL)
	}

	c.Wait("the survivor to notice", func(ctx context.Context) bool {
		all, err := survivor.Client().ListServers(ctx)
		return err == nil && len(all.Warnings) == 1 && strings.Contains(all.Warnings[0], "cloister server recover")
	})
	awaitWork(t, survivor, box.ID)
	local := localSandbox(t, survivor)
	passphrase := filepath.Join(t.TempDir(), "passphrase")
	if err := os.WriteFile(passphrase, []byte("correct horse battery\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, args := range [][]string{{"server", "rm", lost[0].Name}, {"key", "ls"}, {"backup", "create", t.TempDir(), "--backup-passphrase-file", passphrase}} {
		if out, code := try(t, survivor, args...); code == 0 || !strings.Contains(out, "no leader") {
			t.Errorf("%v without a quorum: exit code %d, %s", args, code, out)
		}
	}
	survivor.Signal(syscall.SIGTERM)
	out, code := try(t, survivor, "server", "recover")
	hasAll(t, out, code, 0, "this server is now the only one", lost[0].Name, lost[1].Name)
	survivor.Again()
	c.Server = survivor
	c.Wait("the node to find the survivor", func(ctx context.Context) bool { return nodeState(ctx, c, node) == "ready" })
	out, code = try(t, survivor, "restore", "finish", "--yes")
	hasAll(t, out, code, 0)
	if _, err := c.Client().GetProject(t.Context(), "kept"); err != nil {
		t.Error(err)
	}
	if report := persist(t, c.Client().VerifyAudit); report.Found > 0 || report.Last == 0 {
		t.Errorf("audit verify: %+v", report)
	}
	for _, id := range []string{box.ID, own.ID, local.ID} {
		if got := state(t.Context(), survivor, id); got != "running" {
			t.Errorf("sandbox %s is %q after the recovery", id, got)
		}
	}

	// The old servers form a quorum again, but the node has seen the new era.
	survivor.Signal(syscall.SIGTERM)
	lost[0].Again()
	lost[1].Again()
	c.Wait("the node to reject the old servers", func(context.Context) bool { return len(node.LogLines("from before the cluster was restored", 1)) > 0 })
	survivor.Again()
	for _, m := range lost {
		c.Wait(m.Name+" to stop", func(context.Context) bool { return len(m.LogLines("was recovered or restored without it", 1)) > 0 })
		m.Kill()
		out, code := joinServer(t, survivor, m, c.Token("server").Text)
		hasAll(t, out, code, 0, "joined as server")
		m.Again()
	}
	c.Leader()
	c.Wait("the node to return to the survivor", func(ctx context.Context) bool { return nodeState(ctx, c, node) == "ready" })
	awaitWork(t, lost[0], box.ID)
	awaitSameAudit(t, c.Servers...)
}

// TestDroppedServersFormNoCluster starts two old servers after the third was recovered. The cluster has no other member that could notice.
func TestDroppedServersFormNoCluster(t *testing.T) {
	c := threeServers(t, harness.Shape{})
	survivor := c.Others(c.Server)[0]
	for _, m := range c.Servers {
		m.Signal(syscall.SIGKILL)
	}
	out, code := try(t, survivor, "server", "recover")
	hasAll(t, out, code, 0)
	survivor.Again()
	startOld := func() {
		var old sync.WaitGroup
		defer old.Wait()
		for _, m := range c.Others(survivor) {
			old.Go(func() {
				out, code := m.AgainUntilExit(t.Context())
				if code != 2 || !strings.Contains(out, "server "+survivor.Name+" was recovered") || strings.Contains(out, "is now the leader") {
					t.Errorf("%s: exit code %d, %s", m.Name, code, out)
				}
			})
		}
	}
	startOld()
	survivor.Signal(syscall.SIGTERM)
	startOld()
	if out, code := try(t, c.Others(survivor)[0], "status"); code == 0 || !strings.Contains(out, "server "+survivor.Name+" was recovered") {
		t.Errorf("status on a dropped server: exit code %d, %s", code, out)
	}
}

// TestRemovedServer removes a server that cannot learn of it, and which must not forward requests. It later recovers the cluster on that server.
func TestRemovedServer(t *testing.T) {
	c := threeServers(t, harness.Shape{})
	removed := c.Others(c.Server)[0]
	persist(t, func(ctx context.Context) (client.Project, error) {
		_, _ = c.Client().CreateProject(ctx, client.CreateProjectRequest{Name: "kept"})
		return removed.Client().GetProject(ctx, "kept")
	})
	awaitSameAudit(t, c.Servers...)
	out, code := removed.Run(t.Context(), "nft", "table inet closed { chain in { type filter hook input priority 0; tcp dport 3008 drop; tcp sport 3008 drop; }; }")
	hasAll(t, out, code, 0)
	c.Servers = c.Others(removed)
	c.Wait("the removal", func(ctx context.Context) bool {
		err := c.Leader().Client().RemoveServer(ctx, removed.Name, true)
		return err == nil || client.IsNotFound(err)
	})
	_, err := removed.Client().CreateProject(t.Context(), client.CreateProjectRequest{Name: "forwarded"})
	if _, getErr := c.Leader().Client().GetProject(t.Context(), "forwarded"); err == nil || !client.IsNotFound(getErr) {
		t.Errorf("a write through the removed server: %v; at the leader: %v", err, getErr)
	}
	out, code = removed.Run(t.Context(), "nft", "delete table inet closed")
	hasAll(t, out, code, 0)
	c.Wait("the removed server to stop", func(context.Context) bool { return len(removed.LogLines("was removed from the cluster", 1)) > 0 })

	for _, m := range append(c.Servers, removed) {
		m.Kill()
	}
	out, code = try(t, removed, "server", "recover")
	hasAll(t, out, code, 0, "this server is now the only one")
	removed.Again()
	persist(t, func(ctx context.Context) (client.Project, error) { return removed.Client().GetProject(ctx, "kept") })
}

// TestServersJoinAndLeave covers concurrent, rejected and abandoned joins, a node that becomes a server, and each way to remove one.
func TestServersJoinAndLeave(t *testing.T) {
	c := harness.NewCluster(t, harness.Shape{AllInOne: true, Nodes: 1, Programs: []string{workloadDir}})
	founder, node := c.Server, c.Nodes[0]
	box := pinnedSandbox(t, c, "", node)
	work(t, c, founder, box.ID)
	joiners := []*harness.Machine{c.Lab.Machine("a"), c.Lab.Machine("b"), c.Lab.Machine("c")}
	serverJoinsRejected(t, c, joiners[0])

	var joining sync.WaitGroup
	tokens := []string{c.Token("server").Text, c.Token("server").Text, c.Token("server").Text}
	for i, m := range joiners {
		joining.Go(func() {
			if out, code := joinServer(t, founder, m, tokens[i]); code != 0 {
				t.Errorf("%s: exit code %d, %s", m.Name, code, out)
			}
		})
	}
	if joining.Wait(); t.Failed() {
		t.FailNow()
	}
	for _, m := range joiners {
		m.Start(append([]string{"run"}, c.Flags()...)...)
	}
	out, code := joinServer(t, founder, joiners[0], tokens[0])
	hasAll(t, out, code, 0, "already server", "run `cloister down` and join again")

	token := c.Token("server").Text
	out, code = joinServer(t, joiners[1], node, token)
	hasAll(t, out, code, 6, "cloister down")
	node.Signal(syscall.SIGTERM)
	out, code = joinServer(t, joiners[1], node, token)
	hasAll(t, out, code, 0, "joined as server")
	node.Start(append([]string{"run"}, c.Flags()...)...)
	c.Servers = slices.Concat(c.Servers, joiners, c.Nodes)
	c.Leader()
	awaitWork(t, joiners[2], box.ID)
	out, code = joinServer(t, founder, c.Lab.Machine("sixth"), c.Token("server").Text)
	hasAll(t, out, code, 6, "5 servers, which is the limit")

	stepDownTo(t, c, node)
	out, code = try(t, founder, "server", "rm", node.Name)
	hasAll(t, out, code, 6, "cloister node drain")
	if now := c.Leader(); now != node {
		t.Errorf("a rejected removal moved the leadership to %s", now.Name)
	}
	removeServers(t, c, joiners[0], joiners[1])
}

func serverJoinsRejected(t *testing.T, c *harness.Cluster, m *harness.Machine) {
	t.Helper()
	out, code := try(t, c.Server, "token", "create", "--role", "server", "--uses", "2")
	hasAll(t, out, code, 2, "one token for each server")
	token := c.Token("server").Text
	for want, args := range map[string][]string{
		"is for a node, not for a server":     {c.Token("node").Text},
		`overlay-range is "10.77.0.0/16"`:     {token, "--overlay-range", "10.77.0.0/16"},
		"cannot reach this host's store port": {token, "--cluster-advertise", c.Nodes[0].Addr.String() + ":3003"},
		"has the same name":                   {token, "--name", c.Server.Name},
		"is used by node":                     {token, "--name", c.Nodes[0].Name},
	} {
		if out, code := joinServer(t, c.Server, m, args[0], args[1:]...); code == 0 || !strings.Contains(out, want) {
			t.Errorf("join with %q: exit code %d, %q; want %q", args[1:], code, out, want)
		}
	}
	if len(c.Server.LogLines("restarting to replicate", 1)) > 0 {
		t.Error("a rejected join restarted the server")
	}
}

// removeServers removes a dead server, and the leader, which must stop and stay out.
func removeServers(t *testing.T, c *harness.Cluster, dead, running *harness.Machine) {
	t.Helper()
	dead.Kill()
	c.Servers = c.Others(dead)
	c.Leader()
	c.Wait("the dead server to be unreachable", func(ctx context.Context) bool {
		all, err := c.Client().ListServers(ctx)
		return err == nil && slices.ContainsFunc(all.Servers, func(s client.Server) bool { return s.State == "unreachable" })
	})
	admin := c.Others(running)[0]
	stepDownTo(t, c, running)
	for _, m := range []*harness.Machine{dead, running} {
		if out, code := admin.CLI(t.Context(), "server", "rm", m.Name); code != 0 {
			t.Fatalf("server rm %s: exit code %d, %s", m.Name, code, out)
		}
	}
	c.Wait("the removed server to stop", func(context.Context) bool { return len(running.LogLines("was removed from the cluster", 1)) > 0 })
	running.Kill()
	for _, m := range []*harness.Machine{running, dead} {
		out, code := try(t, m, "run")
		hasAll(t, out, code, 2, "was removed from the cluster")
	}
	c.Servers = c.Others(running)
	c.Leader()
	if names := serverNames(t, c); len(names) != 3 || slices.Contains(names, dead.Name) || slices.Contains(names, running.Name) {
		t.Errorf("servers: %q", names)
	}
	if _, err := c.Node(t.Context(), running); !client.IsNotFound(err) {
		t.Errorf("the node of the removed server: %v", err)
	}
}
