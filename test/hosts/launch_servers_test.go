package hosts_test

import (
	"context"
	"strconv"
	"sync"
	"testing"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// launchLab has hosts whose launch ID is their index plus one.
type launchLab struct {
	*harness.Cluster

	t           *testing.T
	hosts       []*harness.Machine
	tree, token string
}

func newLaunchLab(t *testing.T, names ...string) *launchLab {
	t.Helper()
	lab, l := harness.NewLab(t), &launchLab{t: t, tree: harness.Tree(t, workloadDir), token: testLaunchToken}
	for _, name := range names {
		l.hosts = append(l.hosts, lab.Machine(name))
	}
	l.Cluster = harness.Gather(t, lab, l.hosts...)
	l.Servers, l.Nodes = l.hosts, nil
	return l
}

func (l *launchLab) tryLaunch(id int, args ...string) (string, int) {
	return l.hosts[id-1].Launch(l.t.Context(), append(args, "--base-sources", "dir:"+l.tree, "--id", strconv.Itoa(id), "--token", l.token)...)
}

func (l *launchLab) launch(id int, args ...string) {
	l.t.Helper()
	if out, code := l.tryLaunch(id, args...); code != 0 {
		l.t.Errorf("launch %d: exit code %d, %s", id, code, out)
	}
}

// run runs a command on a host, and returns its output.
func (l *launchLab) run(id int, args ...string) string {
	l.t.Helper()
	out, code := try(l.t, l.hosts[id-1], args...)
	if code != 0 {
		l.t.Fatalf("%q on host %d: exit code %d, %s", args, id, code, out)
	}
	return out
}

// TestWaitingHostRunsSandboxes creates sandboxes on a host that is launched before host 1. They must survive a restart and the join.
func TestWaitingHostRunsSandboxes(t *testing.T) {
	l := newLaunchLab(t, "one", "two")
	one, two := l.hosts[0], l.hosts[1]
	l.launch(2, one.Addr.String())
	running, paused := localSandbox(t, two, "--timeout", "1h"), localSandbox(t, two, "--timeout", "1h")
	for _, id := range []string{running.ID, paused.ID} {
		l.run(2, "sandbox", "exec", "-u", "root", id, "echo kept > /tmp/kept; /bin/workload "+strconv.Itoa(workloadMiB)+" >/dev/null 2>&1 & echo $! > /tmp/pid")
	}
	l.run(2, "sandbox", "pause", paused.ID)
	if out, code := try(t, two, "sandbox", "fork", running.ID); code == 0 {
		t.Errorf("forked a sandbox, whose snapshot the cluster would delete: %s", out)
	}
	l.run(2, "down")
	l.run(2, "resume")
	l.run(2, "sandbox", "exec", "-u", "root", running.ID, "kill -0 $(cat /tmp/pid)")

	l.launch(1)
	l.Wait("the cluster to list the sandboxes", func(ctx context.Context) bool {
		return state(ctx, one, running.ID) == "running" && state(ctx, one, paused.ID) == "paused"
	})
	if names := serverNames(t, l.Cluster); len(names) != 2 {
		t.Errorf("servers: %q; want both hosts", names)
	}
	l.run(1, "sandbox", "resume", paused.ID)
	for _, id := range []string{running.ID, paused.ID} {
		awaitWork(t, one, id)
		checkWork(t, l.Cluster, one, id)
	}
	pinnedSandbox(t, l.Cluster, "", two)
}

// TestLaunchedServers launches three hosts, and then launches wiped ones again. Host 1 must rejoin although it names no other host.
func TestLaunchedServers(t *testing.T) {
	l := newLaunchLab(t, "one", "two", "three")
	all := l.hosts
	l.launch(1)
	var launching sync.WaitGroup
	launching.Go(func() { l.launch(2, all[0].Addr.String()) })
	launching.Go(func() { l.launch(3, all[0].Addr.String()) })
	launching.Wait()
	l.Leader(all...)
	awaitTemplateCopies(t, l.Cluster)
	l.token = "the second launch token"
	persist(t, func(ctx context.Context) (struct{}, error) {
		return struct{}{}, all[2].Client().ReplaceLaunchToken(ctx, l.token)
	})

	pinnedSandbox(t, l.Cluster, "", all[0]) // it is lost with the disk, which must not block the host's return
	all[0].Kill()
	l.run(1, "down", "--purge", "--force")
	l.Leader(all[1:]...)
	box := persist(t, func(ctx context.Context) (client.Sandbox, error) {
		return l.Client().CreateSandbox(ctx, client.CreateSandboxRequest{TimeoutSeconds: 600})
	})
	l.launch(1)
	l.Leader(all...)
	if got := state(t.Context(), all[0], box.ID); got != "running" {
		t.Errorf("the first host sees the sandbox as %q", got)
	}

	persist(t, func(ctx context.Context) (struct{}, error) { return struct{}{}, l.Client().KillSandbox(ctx, box.ID) })
	l.run(2, "leave")
	l.Leader(all[0], all[2])
	if names := serverNames(t, l.Cluster); len(names) != 2 {
		t.Errorf("servers after the leave: %q", names)
	}
	l.launch(2, all[2].Addr.String())
	l.Leader(all...)

	l.run(1, "leave")
	l.launch(1) // before gossip has noticed that it left
	l.Leader(all...)
}

// TestLaunchedClusterGrows checks that a cluster with one server gets more only when its hosts are launched with --servers.
func TestLaunchedClusterGrows(t *testing.T) {
	l := newLaunchLab(t, "one", "two", "three")
	l.launch(1, "--servers", "1")
	l.launch(2, l.Server.Addr.String())
	l.run(1, "down")
	l.launch(1)
	l.launch(3, l.Server.Addr.String())
	if names := serverNames(t, l.Cluster); len(names) != 1 {
		t.Fatalf("servers: %q; want only the first", names)
	}
	box := pinnedSandbox(t, l.Cluster, "", l.hosts[1])
	work(t, l.Cluster, l.Server, box.ID)

	l.run(2, "down")
	out, code := l.tryLaunch(2, "--servers", "3")
	hasAll(t, out, code, 1, "was launched with --servers 1")
	for id := 1; id <= 3; id++ {
		l.run(id, "down")
		l.launch(id, "--servers", "3")
	}
	l.Leader(l.hosts...)
	awaitWork(t, l.hosts[2], box.ID)
}

// TestLaunchWithoutHost1 has a waiting host create the cluster. Host 1 must join it although it names no other host.
func TestLaunchWithoutHost1(t *testing.T) {
	l := newLaunchLab(t, "one", "two", "three", "four")
	out, code := l.tryLaunch(2, l.hosts[0].Addr.String())
	hasAll(t, out, code, 0, "waiting for host 1", "--create")
	l.run(2, "resume")
	out, code = l.tryLaunch(4, "--create")
	hasAll(t, out, code, 1, "host 4 does not become a server")
	l.launch(2, "--create")
	l.launch(3, "--create", l.hosts[1].Addr.String())
	l.launch(1)
	l.Leader(l.hosts[:3]...)
}
