package hosts_test

import (
	"context"
	"fmt"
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

// TestReleasedClusterGrows upgrades the clusters of old releases and adds two servers, while sandboxes run.
func TestReleasedClusterGrows(t *testing.T) {
	for _, commit := range []string{harness.Release01, harness.Release02} {
		t.Run(commit, func(t *testing.T) { growFrom(t, harness.Release(t, commit)) })
	}
}

func growFrom(t *testing.T, old string) {
	t.Helper()
	c := harness.NewCluster(t, harness.Shape{AllInOne: true, Nodes: 1, Programs: []string{workloadDir}, Program: old})
	founder, node := c.Server, c.Nodes[0]
	boxes := []client.Sandbox{pinnedSandbox(t, c, "", founder), pinnedSandbox(t, c, "", node)}
	for _, s := range boxes {
		work(t, c, founder, s.ID)
	}
	upgradeStopped(t, c)
	for _, name := range []string{"server2", "server3"} {
		m := c.Lab.Machine(name)
		m.Use(harness.Binary(t))
		c.Servers = append(c.Servers, c.Join(m, "server"))
	}
	c.Leader()
	stepDownTo(t, c, c.Servers[1])
	awaitWork(t, c.Server, boxes[1].ID)
	pinnedSandbox(t, c, "", node)

	stepDownTo(t, c, founder)
	founder.Signal(syscall.SIGKILL)
	c.Leader()
	pinnedSandbox(t, c, "", node)
	if _, err := client.New(c.Balancer(), c.AdminKey()).ListNodes(t.Context()); err != nil {
		t.Errorf("the key that the release created: %v", err)
	}

	founder.Use(old)
	if out, code := founder.Run(t.Context(), "timeout", "60", old, "up", "--data-dir", founder.DataDir()); code == 0 || code == 124 {
		t.Errorf("the release opened a replicated data directory: exit code %d, %s", code, out)
	}
	founder.Use(harness.Binary(t))
	founder.Again()
	c.Leader()
	for _, s := range boxes {
		awaitWork(t, c.Server, s.ID)
	}
}

// TestServersWithChangingAddresses runs servers that know each other only by name. Each restart gives a server a new address, as with pods.
func TestServersWithChangingAddresses(t *testing.T) {
	lab, dir := harness.NewLab(t), t.TempDir()
	all, node := []*harness.Machine{lab.Machine("one"), lab.Machine("two"), lab.Machine("three")}, lab.Machine("node")
	hosts, program := filepath.Join(dir, "hosts"), filepath.Join(dir, "cloister")
	publish := func() {
		text := []byte("127.0.0.1 localhost\n")
		for _, m := range all {
			text = fmt.Appendf(text, "%s %s.cluster.test\n", m.Addr, m.Name)
		}
		if err := os.WriteFile(hosts, text, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	publish()
	script := fmt.Sprintf("#!/bin/sh\nexec unshare --mount sh -ec 'mount --bind %s /etc/hosts; exec \"$0\" \"$@\"' %s \"$@\"\n", hosts, harness.Binary(t))
	if err := os.WriteFile(program, []byte(script), 0o755); err != nil {
		t.Fatal(err)
	}
	c := harness.Gather(t, lab, append(slices.Clone(all), node)...)
	c.Servers, c.Nodes = all, []*harness.Machine{node}
	tree := "dir:" + harness.Tree(t, workloadDir)
	run := func(m *harness.Machine) {
		m.Start("server", "--cluster-advertise", m.Name+".cluster.test:3003", "--base-sources", tree)
	}
	for i, m := range all {
		if m.Use(program); i > 0 {
			args := []string{"join", "one.cluster.test", "--role", "server", "--no-start", "--token", c.Token("server").Text}
			if out, code := m.CLI(t.Context(), append(args, "--node-name", m.Name, "--cluster-advertise", m.Name+".cluster.test:3003")...); code != 0 {
				t.Fatalf("join: exit code %d, %s", code, out)
			}
		}
		run(m)
	}
	c.Leader()
	node.Use(program)
	node.Start("join", "two.cluster.test", "--token", c.Token("node").Text)
	box := pinnedSandbox(t, c, "", node)
	work(t, c, c.Server, box.ID)

	for _, moving := range [][]*harness.Machine{{c.Leader()}, all} {
		for _, m := range moving {
			m.Kill()
			lab.Readdress(m)
		}
		publish()
		for _, m := range moving {
			run(m)
		}
		c.Leader()
		pinnedSandbox(t, c, "", node)
		awaitWork(t, moving[0], box.ID)
	}
}

// TestJoinerThatDies powers off a host as soon as it is listed. Later servers must still join, and an upgrade must not cost the quorum.
func TestJoinerThatDies(t *testing.T) {
	c := harness.NewCluster(t, harness.Shape{AllInOne: true})
	c.AddServer("server2")
	dead, token := c.Lab.Machine("dead"), c.Token("server").Text
	var joining sync.WaitGroup
	joining.Go(func() { joinServer(t, c.Server, dead, token) })
	c.Wait("the joiner to be listed", func(context.Context) bool { return slices.Contains(serverNames(t, c), dead.Name) })
	dead.Kill()
	joining.Wait()

	third := c.Lab.Machine("server3")
	if out, code := joinServer(t, c.Server, third, c.Token("server").Text); code != 0 {
		t.Fatalf("join after a dead joiner: exit code %d, %s", code, out)
	}
	third.Start(append([]string{"run"}, c.Flags()...)...)
	c.Servers = append(c.Servers, third)
	leader := c.Leader()

	off := c.Others(leader)[0]
	off.Kill()
	alive := c.Others(off)
	for _, m := range alive {
		m.Detach()
		c.Leader(alive...)
	}
	before := versionOn(t, leader)
	next, _ := harness.Variant(t, t.TempDir(), "c")
	if out, code := upgradeOn(t, leader, "--to", next); code != 6 || !strings.Contains(out, "first start or remove "+off.Name) || strings.Contains(out, "sending the binary") {
		t.Errorf("upgrade with a server off: exit code %d, %s", code, out)
	}
	wantVersion(t, before, alive...)
	c.Leader(alive...)
}

// TestRecoverOnALearner loses the first of two servers. The second one has never voted, but it has all data.
func TestRecoverOnALearner(t *testing.T) {
	c := harness.NewCluster(t, harness.Shape{AllInOne: true})
	founder, learner, key := c.Server, c.AddServer("server2"), c.AdminKey()
	persist(t, func(ctx context.Context) (client.Project, error) {
		_, _ = c.Client().CreateProject(ctx, client.CreateProjectRequest{Name: "kept"})
		return c.Client().GetProject(ctx, "kept")
	})
	awaitSameAudit(t, c.Servers...)
	founder.Kill()
	learner.Signal(syscall.SIGTERM)
	out, code := try(t, learner, "server", "recover")
	hasAll(t, out, code, 0, "this server is now the only one", founder.Name)
	learner.Again()
	if _, err := client.New(c.Balancer(), key).GetProject(t.Context(), "kept"); err != nil {
		t.Error(err)
	}
}
