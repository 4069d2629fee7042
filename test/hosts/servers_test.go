package hosts_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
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

// createThroughAny creates and kills sandboxes until stop is called. Each lives for a few rounds, so that kills also reach a node that is
// restarting. Like a client with the addresses of all servers, it tries the next server if one accepts no connection. Any other error fails
// the test.
func createThroughAny(t *testing.T, servers []*harness.Machine) (stop func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	turn := 0
	send := func(what string, request func(*client.Client) error) {
		for ctx.Err() == nil {
			turn++
			api := servers[turn%len(servers)].Client()
			err := request(api)
			if api.Close(); errors.Is(err, syscall.ENOENT) || errors.Is(err, syscall.ECONNREFUSED) {
				continue
			} else if err != nil {
				t.Errorf("%s %d during the upgrade: %v", what, turn, err)
			}
			return
		}
	}
	var loop sync.WaitGroup
	loop.Go(func() {
		var live []string
		for ctx.Err() == nil {
			send("create", func(api *client.Client) error {
				s, err := api.CreateSandbox(t.Context(), client.CreateSandboxRequest{TimeoutSeconds: 600})
				if err == nil {
					live = append(live, s.ID)
				}
				return err
			})
			if len(live) > 6 {
				send("kill", func(api *client.Client) error { return api.KillSandbox(t.Context(), live[0]) })
				live = live[1:]
			}
		}
		t.Logf("%d requests during the upgrade", turn)
	})
	return func() { cancel(); loop.Wait() }
}
