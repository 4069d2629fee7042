package hosts_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// TestFailover grows a single server to three while its sandbox runs, and then kills, freezes and stops the leader in turn.
func TestFailover(t *testing.T) {
	c := harness.NewCluster(t, harness.Shape{AllInOne: true, Nodes: 1, Programs: []string{workloadDir}, Flags: []string{"--node-heartbeat", "1s", "--node-down-after", "8s"}})
	founder, node := c.Server, c.Nodes[0]
	hook, url := newReceiver(t, c.Lab)
	persist(t, func(ctx context.Context) (client.CreatedWebhook, error) {
		return c.Client().CreateWebhook(ctx, client.CreateWebhookRequest{URL: url, Events: []string{"started"}})
	})
	first, second := pinnedSandbox(t, c, "", founder), pinnedSandbox(t, c, "", node)
	work(t, c, founder, first.ID)
	work(t, c, founder, second.ID)
	oldImage := uploadImage(t, c.Client(), "before")

	c.AddServer("server2")
	c.AddServer("server3")
	c.Leader()
	awaitTemplateCopies(t, c)
	for _, m := range c.Servers {
		awaitWork(t, m, first.ID)
		if _, err := os.Stat(filepath.Join(m.DataDir(), oldImage)); err != nil {
			t.Errorf("%s is a voter without the disk image: %v", m.Name, err)
		}
	}
	standbyServesClients(t, c, founder)

	killLeader(t, c)
	freezeLeader(t, c)
	stopLeader(t, c)

	last := pinnedSandbox(t, c, "", node)
	c.Wait("the webhook from before the failovers", func(context.Context) bool { return hook.has(last.ID) })
	for _, s := range []client.Sandbox{first, second} {
		awaitWork(t, c.Server, s.ID)
	}
	persist(t, func(ctx context.Context) (client.Sandbox, error) { // the daemon that started it has rebuilt its roles since
		return client.Sandbox{}, c.Client().KillSandbox(ctx, first.ID)
	})
	awaitSameAudit(t, c.Servers...)
	if report := persist(t, c.Client().VerifyAudit); report.Found > 0 {
		t.Errorf("audit verify: %+v", report)
	}
}

// standbyServesClients checks that a standby authenticates API requests like the leader, and serves its own metrics.
func standbyServesClients(t *testing.T, c *harness.Cluster, founder *harness.Machine) {
	t.Helper()
	key, err := os.ReadFile(founder.Ready.KeyFile)
	if err != nil {
		t.Fatal(err)
	}
	standby := c.Others(c.Leader())[0]
	for _, tc := range []struct {
		path, key, forged string
		want              int
	}{
		{"/v1/servers", "", "", http.StatusUnauthorized},
		{"/v1/servers", "", "root=true&hops=1", http.StatusUnauthorized},
		{"/v1/servers", string(key), "", http.StatusOK},
		{"/daemon/upgrade/hosts", string(key), "", http.StatusNotFound},
		{"/metrics", "", "", http.StatusUnauthorized},
		{"/metrics", string(key), "", http.StatusOK},
		{"/readyz", "", "", http.StatusOK},
	} {
		harness.Eventually(t, func(ctx context.Context) error {
			req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://127.0.0.1:3000"+tc.path, nil)
			if err != nil {
				return err
			}
			req.Header.Set("X-Api-Key", strings.TrimSpace(tc.key))
			req.Header.Set("Cloister-Origin", tc.forged)
			h := standby.HTTP()
			defer h.CloseIdleConnections()
			resp, err := h.Do(req)
			if err == nil && resp.Body.Close() == nil && resp.StatusCode != tc.want {
				err = fmt.Errorf("GET %s on a standby, forged origin %q: status %d, want %d", tc.path, tc.forged, resp.StatusCode, tc.want)
			}
			return err
		})
	}
}

// killLeader kills the leader's daemon. Everything that it has acknowledged must be on the next leader.
func killLeader(t *testing.T, c *harness.Cluster) {
	t.Helper()
	old := c.Leader()
	c.Server = c.Others(old)[0]
	api := c.Client()
	persist(t, func(ctx context.Context) (client.Project, error) {
		_, _ = api.CreateProject(ctx, client.CreateProjectRequest{Name: "limited"})
		return api.UpdateProject(ctx, "limited", client.UpdateProjectRequest{Quota: client.QuotaUpdate{Sandboxes: new(int64(1))}})
	})
	box := pinnedSandbox(t, c, "limited", old)
	image := uploadImage(t, api, "acknowledged")
	events := persist(t, func(ctx context.Context) ([]client.Event, error) {
		return api.ListEvents(ctx, client.ListEventsOptions{After: 1, Limit: 1000})
	})
	key := persist(t, func(ctx context.Context) (client.CreatedKey, error) {
		return api.CreateKey(ctx, client.CreateKeyRequest{Name: "last"})
	})
	old.Signal(syscall.SIGKILL)

	leader := c.Leader()
	api = c.Client()
	persist(t, func(ctx context.Context) (client.KeyDetails, error) { return api.GetKey(ctx, key.ID) })
	records := persist(t, func(ctx context.Context) ([]client.AuditRecord, error) {
		return api.ListAudit(ctx, client.ListAuditOptions{Operation: "POST /v1/keys"})
	})
	if !slices.ContainsFunc(records, func(r client.AuditRecord) bool { return r.Made == key.ID }) {
		t.Errorf("the audit record of the last key is lost: %+v", records)
	}
	after := persist(t, func(ctx context.Context) ([]client.Event, error) {
		return api.ListEvents(ctx, client.ListEventsOptions{After: 1, Limit: len(events)})
	})
	if diff := cmp.Diff(events, after); diff != "" {
		t.Errorf("events on the new leader (-before +after):\n%s", diff)
	}
	c.Wait("the image on the new leader", func(context.Context) bool {
		_, err := os.Stat(filepath.Join(leader.DataDir(), image))
		return err == nil
	})
	// The dead leader's sandbox still counts, and is reported lost instead of vanishing.
	limited := api.WithProject("limited")
	extra, err := limited.CreateSandbox(t.Context(), client.CreateSandboxRequest{})
	if err == nil {
		if got, _ := limited.GetSandbox(t.Context(), box.ID); got.State != "lost" {
			t.Errorf("a second sandbox exceeded the quota while the first is %q", got.State)
		}
		_ = limited.KillSandbox(t.Context(), extra.ID)
	}
	c.Wait("the sandbox of the dead leader to be lost", func(ctx context.Context) bool {
		lost, err := limited.ListEvents(ctx, client.ListEventsOptions{SandboxID: box.ID, Type: "lost"})
		return err == nil && len(lost) > 0
	})
	old.Again()
	c.Leader()
	c.Wait("that sandbox to be found", func(ctx context.Context) bool {
		got, err := c.Client().WithProject("limited").GetSandbox(ctx, box.ID)
		return err == nil && got.State == "running"
	})
}

// freezeLeader freezes the leader's host. The joined node must follow the new leader, and the old one must not declare it dead when it wakes.
func freezeLeader(t *testing.T, c *harness.Cluster) {
	t.Helper()
	old, node := c.Leader(), c.Nodes[0]
	since := time.Now()
	old.Stop()
	c.Leader(c.Others(old)...)
	box := pinnedSandbox(t, c, "", node)
	old.Cont()
	c.Leader()
	if got := persist(t, func(ctx context.Context) (client.Sandbox, error) { return old.Client().GetSandbox(ctx, box.ID) }); got.State != "running" {
		t.Errorf("the woken server reports the new sandbox as %s", got.State)
	}
	down := persist(t, func(ctx context.Context) ([]client.Event, error) {
		return c.Client().ListEvents(ctx, client.ListEventsOptions{Type: "node_down", Since: since})
	})
	if slices.ContainsFunc(down, func(e client.Event) bool { return e.NodeID == box.NodeID }) {
		t.Errorf("the healthy node was declared down: %+v", down)
	}
}

// stopLeader makes the leader step down, and then stops the next one, while a client creates sandboxes through the third server.
func stopLeader(t *testing.T, c *harness.Cluster) {
	t.Helper()
	first := c.Leader()
	second, third := c.Others(first)[0], c.Others(first)[1]
	harness.Eventually(t, func(ctx context.Context) error {
		_, code := third.CLI(ctx, "server", "step-down", "--to", second.Name)
		if leader := c.Leader(); leader != second {
			return fmt.Errorf("exit code %d, and the leader is %s", code, leader.Name)
		}
		return nil
	})
	second.Signal(syscall.SIGTERM)
	c.Leader()
	if len(second.LogLines("this server is no longer the leader", 1)) == 0 {
		t.Error("the stopped leader did not step down")
	}
	second.Again()
	c.Leader()
}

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
	for _, m := range lost {
		m.Signal(syscall.SIGKILL)
	}
	survivor.Again()
	for _, m := range lost {
		out, code := joinServer(t, survivor, m, c.Token("server").Text)
		hasAll(t, out, code, 0, "joined as server")
		m.Again()
	}
	c.Leader()
	c.Wait("the node to return to the survivor", func(ctx context.Context) bool { return nodeState(ctx, c, node) == "ready" })
	awaitWork(t, lost[0], box.ID)
	awaitSameAudit(t, c.Servers...)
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
	hasAll(t, out, code, 0, "already server")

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

	out, code = try(t, founder, "server", "rm", node.Name)
	hasAll(t, out, code, 6, "cloister node drain")
	c.Leader()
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

// removeServers removes a dead server, and a running one, which must stop and stay out.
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
	for _, m := range []*harness.Machine{dead, running} {
		if out, code := admin.CLI(t.Context(), "server", "rm", m.Name); code != 0 {
			t.Fatalf("server rm %s: exit code %d, %s", m.Name, code, out)
		}
	}
	c.Wait("the removed server to stop", func(context.Context) bool { return len(running.LogLines("was removed from the cluster", 1)) > 0 })
	running.Kill()
	out, code := try(t, running, "run")
	hasAll(t, out, code, 2, "was removed from the cluster")
	c.Servers = c.Others(running)
	c.Leader()
	if names := serverNames(t, c); len(names) != 3 || slices.Contains(names, dead.Name) || slices.Contains(names, running.Name) {
		t.Errorf("servers: %q", names)
	}
	if _, err := c.Node(t.Context(), running); !client.IsNotFound(err) {
		t.Errorf("the node of the removed server: %v", err)
	}
}

// TestLaunchedServers launches three hosts, wipes the first, and launches it again. It must rejoin instead of founding a second cluster.
func TestLaunchedServers(t *testing.T) {
	lab, tree := harness.NewLab(t), harness.Tree(t)
	all := []*harness.Machine{lab.Machine("one"), lab.Machine("two"), lab.Machine("three")}
	c := harness.Gather(t, lab, all...)
	c.Servers, c.Nodes = all, nil
	launch := func(id int, token string, hosts ...*harness.Machine) {
		args := []string{"--base-sources", "dir:" + tree, "--id", strconv.Itoa(id), "--token", token, "--servers", "3"}
		for _, h := range hosts {
			args = append(args, h.Addr.String())
		}
		if out, code := all[id-1].Launch(t.Context(), args...); code != 0 {
			t.Errorf("launch %d: exit code %d, %s", id, code, out)
		}
	}
	launch(1, testLaunchToken)
	var launching sync.WaitGroup
	launching.Go(func() { launch(2, testLaunchToken, all[0]) })
	launching.Go(func() { launch(3, testLaunchToken, all[0]) })
	launching.Wait()
	c.Leader(all...)
	awaitTemplateCopies(t, c)
	const next = "the second launch token"
	persist(t, func(ctx context.Context) (struct{}, error) {
		return struct{}{}, all[2].Client().ReplaceLaunchToken(ctx, next)
	})

	all[0].Kill()
	if out, code := all[0].CLI(t.Context(), "down", "--purge", "--force"); code != 0 {
		t.Fatalf("purge: exit code %d, %s", code, out)
	}
	c.Leader(all[1:]...)
	box := persist(t, func(ctx context.Context) (client.Sandbox, error) {
		return c.Client().CreateSandbox(ctx, client.CreateSandboxRequest{TimeoutSeconds: 600})
	})
	launch(1, next, all[1])
	c.Leader(all...)
	if got := state(t.Context(), all[0], box.ID); got != "running" {
		t.Errorf("the first host sees the sandbox as %q", got)
	}

	// A server leaves and is launched again.
	persist(t, func(ctx context.Context) (struct{}, error) { return struct{}{}, c.Client().KillSandbox(ctx, box.ID) })
	if out, code := all[1].CLI(t.Context(), "leave"); code != 0 {
		t.Fatalf("leave: exit code %d, %s", code, out)
	}
	c.Leader(all[0], all[2])
	if names := serverNames(t, c); len(names) != 2 {
		t.Errorf("servers after the leave: %q", names)
	}
	launch(2, next, all[2])
	c.Leader(all...)
}

// TestNoRequestFailsInAHandover creates and kills sandboxes while the leadership moves, and while each server is upgraded.
func TestNoRequestFailsInAHandover(t *testing.T) {
	c := threeServers(t, harness.Shape{Nodes: 1, Programs: []string{workloadDir}})
	box := pinnedSandbox(t, c, "", c.Server)
	work(t, c, c.Server, box.ID)
	var failed []error
	var mu sync.Mutex
	ctx, stop := context.WithCancel(t.Context())
	var load sync.WaitGroup
	for _, m := range c.Servers {
		load.Go(func() {
			for api := m.Client(); ctx.Err() == nil; {
				s, err := api.CreateSandbox(t.Context(), client.CreateSandboxRequest{TimeoutSeconds: 60})
				if err == nil {
					_, listErr := api.CountSandboxes(t.Context(), client.ListSandboxesOptions{})
					err = errors.Join(listErr, api.KillSandbox(t.Context(), s.ID))
				}
				mu.Lock()
				failed = append(failed, err)
				mu.Unlock()
			}
		})
	}
	for i := range 6 {
		if out, code := c.Servers[i%3].CLI(t.Context(), "server", "step-down"); code != 0 {
			t.Errorf("step-down: exit code %d, %s", code, out)
		}
		c.Leader()
	}
	stop()
	load.Wait()
	if err := errors.Join(failed...); err != nil {
		t.Errorf("of %d creates during the step-downs: %v", len(failed), err)
	}
	t.Logf("%d creates during six step-downs", len(failed))

	hosts := slices.Concat(c.Servers, c.Nodes)
	for _, m := range hosts {
		m.Detach()
		c.Leader(c.Servers...)
	}
	good, next := harness.Variant(t, t.TempDir(), "c")
	stopCreates := createThroughAny(t, c.Servers)
	out, code := upgradeOn(t, c.Others(c.Server)[0], "--to", good)
	stopCreates()
	hasAll(t, out, code, 0, "healthy with "+next)
	for _, s := range persist(t, c.Client().ListServers).Servers {
		if s.Version != next {
			t.Errorf("server %s runs %s; want %s", s.Name, s.Version, next)
		}
	}
	wantVersion(t, next, c.Nodes...)
	noneCordoned(t, c.Client())
	awaitWork(t, c.Server, box.ID)
}

// createThroughAny creates sandboxes until stop is called. Like a client with the addresses of all servers, it tries the next server if one
// accepts no connection. Any other error fails the test.
func createThroughAny(t *testing.T, servers []*harness.Machine) (stop func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	var loop sync.WaitGroup
	loop.Go(func() {
		created := 0
		for n := 0; ctx.Err() == nil; n++ {
			api := servers[n%len(servers)].Client()
			s, err := api.CreateSandbox(t.Context(), client.CreateSandboxRequest{TimeoutSeconds: 10})
			if err == nil {
				created++
				_ = api.KillSandbox(t.Context(), s.ID) // its node may be restarting; the timeout kills it then
			} else if !errors.Is(err, syscall.ENOENT) && !errors.Is(err, syscall.ECONNREFUSED) {
				t.Errorf("create %d during the upgrade: %v", n, err)
			}
			api.Close()
		}
		t.Logf("%d creates during the upgrade", created)
	})
	return func() { cancel(); loop.Wait() }
}
