package hosts_test

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// request sends a request, and returns the response with its body. A POST has an empty JSON object. A GET has no body, or a standby could
// not repeat it.
func request(ctx context.Context, h *http.Client, method, url string, header http.Header) (*http.Response, []byte, error) {
	var content io.Reader
	if method == http.MethodPost {
		content = strings.NewReader("{}")
	}
	req, err := http.NewRequestWithContext(ctx, method, url, content)
	if err != nil {
		return nil, nil, err
	}
	req.Header = header
	defer h.CloseIdleConnections()
	resp, err := h.Do(req)
	if err != nil {
		return nil, nil, err
	}
	body, err := io.ReadAll(resp.Body)
	return resp, body, errors.Join(err, resp.Body.Close())
}

// TestFailoverWithOtherFeatures powers off the leader just after it has acknowledged a pause, a fork, a volume mount, a revocation and a
// create with an idempotency key.
func TestFailoverWithOtherFeatures(t *testing.T) {
	c := threeServers(t, harness.Shape{Nodes: 1, Programs: []string{workloadDir}})
	node, url := c.Nodes[0], c.Balancer()
	api, old := client.New(url, c.AdminKey()), c.Leader()
	for _, m := range c.Servers {
		persist(t, func(ctx context.Context) (client.Node, error) {
			return api.UpdateNode(ctx, m.Name, client.UpdateNodeRequest{Cordoned: new(true)})
		})
	}
	box := pinnedSandbox(t, c, "", node)
	work(t, c, old, box.ID)
	forks := persist(t, func(ctx context.Context) ([]client.ForkResult, error) {
		return api.ForkSandbox(ctx, box.ID, client.ForkSandboxRequest{TimeoutSeconds: 900})
	})
	persist(t, func(ctx context.Context) (client.Sandbox, error) { return api.PauseSandbox(ctx, box.ID, "") })
	persist(t, func(ctx context.Context) (client.Volume, error) {
		return api.CreateVolume(ctx, client.CreateVolumeRequest{Name: "data"})
	})
	mount := func(ctx context.Context) (client.Sandbox, error) {
		return api.CreateSandbox(ctx, client.CreateSandboxRequest{Volumes: []client.VolumeMount{{Volume: "data", Path: "/data"}}})
	}
	holder := persist(t, mount)
	key := persist(t, func(ctx context.Context) (client.CreatedKey, error) {
		return api.CreateKey(ctx, client.CreateKeyRequest{Name: "leaked"})
	})
	persist(t, func(ctx context.Context) (bool, error) { return true, api.RevokeKey(ctx, key.ID) })
	createOnce := func(ctx context.Context) (s client.Sandbox, err error) {
		resp, body, err := request(ctx, &http.Client{}, http.MethodPost, url+"/v1/sandboxes", http.Header{"X-Api-Key": {c.AdminKey()}, "Idempotency-Key": {"once"}}) //nolint:bodyclose // by request
		if err == nil && resp.StatusCode >= http.StatusBadRequest {
			err = fmt.Errorf("%s: %s", resp.Status, body)
		}
		return s, errors.Join(err, json.Unmarshal(body, &s))
	}
	last := persist(t, createOnce)
	c.Lab.Isolate(old)
	old.Kill()

	leader := c.Leader()
	if s, err := mount(t.Context()); err == nil {
		t.Errorf("sandboxes %s and %s both write to the volume", holder.ID, s.ID)
	}
	if again := persist(t, createOnce); again.ID != last.ID {
		t.Errorf("the repeated create returned %s; want %s", again.ID, last.ID)
	}
	if _, err := client.New(url, key.Secret).Whoami(t.Context()); !client.IsUnauthorized(err) {
		t.Errorf("the revoked key: %v", err)
	}
	c.Wait("the audit record of the last create", func(context.Context) bool { return strings.Count(string(leader.AuditLog()), `"made":"`+last.ID) == 2 })
	persist(t, func(ctx context.Context) (client.Sandbox, error) {
		return api.ResumeSandbox(ctx, box.ID, client.ResumeSandboxRequest{})
	})
	awaitWork(t, leader, box.ID)
	awaitWork(t, leader, forks[0].Sandbox.ID)
	persist(t, func(ctx context.Context) (bool, error) { return true, api.KillSandbox(ctx, holder.ID) })
	persist(t, mount)
}

// TestFiveServers loses two servers and continues. Without a third, a request fails with 503 instead of hanging.
func TestFiveServers(t *testing.T) {
	c := threeServers(t, harness.Shape{Nodes: 1})
	c.AddServer("server4")
	c.AddServer("server5")
	pinnedSandbox(t, c, "", c.Nodes[0]) // fetches the template, whose two copies may be on the servers that fail
	for range 2 {
		c.Leader().Signal(syscall.SIGKILL)
	}
	c.Leader()
	pinnedSandbox(t, c, "", c.Nodes[0])
	leader := c.Leader()
	leader.Signal(syscall.SIGKILL)
	survivor := c.Servers[slices.IndexFunc(c.Servers, (*harness.Machine).Running)]
	resp, body, err := request(t.Context(), survivor.HTTP(), http.MethodGet, "http://127.0.0.1:3000/v1/nodes", http.Header{"X-Api-Key": {c.AdminKey()}}) //nolint:bodyclose // by request
	if err != nil || resp.StatusCode != http.StatusServiceUnavailable || resp.Header.Get("Retry-After") == "" || !strings.Contains(string(body), "no leader") {
		t.Errorf("without a quorum: %+v, %s, %v", resp, body, err)
	}
	leader.Again()
	c.Leader()
	pinnedSandbox(t, c, "", c.Nodes[0])
}

// TestWokenLeaderDropsAbandonedWrites leaves writes in the sockets of a frozen leader: from a standby, its API port and its Unix socket.
func TestWokenLeaderDropsAbandonedWrites(t *testing.T) {
	c := threeServers(t, harness.Shape{})
	old, key := c.Leader(), c.AdminKey()
	old.Stop()
	direct := old.HTTP()
	var writes sync.WaitGroup
	ctx, giveUp := context.WithTimeout(t.Context(), time.Second/2) // before a standby can have a new leader
	defer giveUp()
	for _, m := range c.Servers {
		writes.Go(func() { _, _ = m.Client().CreateProject(ctx, client.CreateProjectRequest{Name: "via-" + m.Name}) })
	}
	writes.Go(func() {
		req, _ := http.NewRequestWithContext(ctx, http.MethodPost, "http://127.0.0.1:3000/v1/projects", strings.NewReader(`{"name": "via-port"}`))
		req.Header.Set("X-Api-Key", key)
		if resp, err := direct.Do(req); err == nil {
			t.Errorf("the frozen leader responded: %s, %v", resp.Status, resp.Body.Close())
		}
	})
	writes.Wait()
	c.Leader(c.Others(old)...)
	before := persist(t, c.Client().ListProjects)
	old.Cont()
	c.Leader()
	persist(t, func(ctx context.Context) (client.Project, error) { // it follows the abandoned ones
		_, _ = old.Client().CreateProject(ctx, client.CreateProjectRequest{Name: "later"})
		return old.Client().GetProject(ctx, "later")
	})
	if after := persist(t, c.Client().ListProjects); len(after) != len(before)+1 {
		t.Errorf("projects after the old leader has woken: %+v; before: %+v", after, before)
	}
}

// TestLeaderWithAStalledDisk blocks all writes of the leader, which still responds on the network.
func TestLeaderWithAStalledDisk(t *testing.T) {
	c := threeServers(t, harness.Shape{Nodes: 1, Disk: "2G", Flags: []string{"--reserved-disk", "64MiB", "--sandbox-disk", "256MiB"}})
	old := c.Leader()
	standby := c.Others(old)[0].Client()
	resume := old.StallDisk()
	persist(t, func(ctx context.Context) (client.Project, error) {
		_, _ = standby.CreateProject(ctx, client.CreateProjectRequest{Name: "during"})
		return standby.GetProject(ctx, "during")
	})
	c.Leader(c.Others(old)...)
	box := pinnedSandbox(t, c, "", c.Nodes[0])
	resume()
	c.Leader()
	if got := state(t.Context(), old, box.ID); got != "running" {
		t.Errorf("the old leader reports the new sandbox as %q", got)
	}
	awaitSameAudit(t, c.Servers...)
}

// TestCARotationWithFailover rotates the CA without restarts, and changes the leader during and after the rotation.
func TestCARotationWithFailover(t *testing.T) {
	c := threeServers(t, harness.Shape{Nodes: 1, Programs: []string{workloadDir}, Flags: []string{"--certificate-life", "30s"}})
	box := pinnedSandbox(t, c, "", c.Nodes[0])
	work(t, c, c.Server, box.ID)
	if _, err := c.Client().RotateCA(t.Context(), client.RotateCARequest{}); err != nil {
		t.Fatal(err)
	}
	stepDownTo(t, c, c.Others(c.Server)[0])
	awaitStage(t, c, "")
	for _, m := range c.Servers {
		stepDownTo(t, c, m)
		pinnedSandbox(t, c, "", c.Nodes[0])
		awaitWork(t, m, box.ID)
	}
}

// TestTermsLeakNothing changes the leader 100 times. It also checks that a step-down stores the usage of the current minute.
func TestTermsLeakNothing(t *testing.T) {
	c := threeServers(t, harness.Shape{Nodes: 1})
	rounds := func(n int) {
		for i := range n {
			stepDownTo(t, c, c.Servers[(i+1)%2])
		}
	}
	rounds(4)
	pinnedSandbox(t, c, "", c.Nodes[0])
	rounds(2)
	used := 0.0
	for _, u := range persist(t, func(ctx context.Context) ([]client.Usage, error) {
		return c.Client().GetUsage(ctx, time.Time{}, time.Time{})
	}) {
		used += u.SandboxHours
	}
	if used == 0 {
		t.Error("the usage lacks the sandboxes of earlier terms")
	}
	metric := regexp.MustCompile(`(?m)^(go_goroutines|process_open_fds) (\d+)$`)
	count := func(ctx context.Context) (map[string]int, error) {
		_, body, err := request(ctx, c.Servers[1].HTTP(), http.MethodGet, "http://127.0.0.1:3000/metrics", http.Header{"X-Api-Key": {c.AdminKey()}}) //nolint:bodyclose // by request
		out := map[string]int{}
		for _, m := range metric.FindAllSubmatch(body, -1) {
			out[string(m[1])], _ = strconv.Atoi(string(m[2]))
		}
		if len(out) != 2 {
			return nil, fmt.Errorf("metrics: %.200s: %w", body, err)
		}
		return out, nil
	}
	before := persist(t, count)
	rounds(100)
	harness.Eventually(t, func(ctx context.Context) error {
		after, err := count(ctx)
		for name, n := range after {
			if n > before[name]+25 { // the server had 50 terms
				return fmt.Errorf("%s rose from %d to %d", name, before[name], n)
			}
		}
		return err
	})
}

// TestLeaderWithAClosedPort blocks only the leader's cluster port, so that Raft sees no fault.
func TestLeaderWithAClosedPort(t *testing.T) {
	c := threeServers(t, harness.Shape{Nodes: 1})
	old := c.Leader()
	standby := c.Others(old)[0]
	out, code := old.Run(t.Context(), "nft", "table inet closed { chain in { type filter hook input priority 0; iif != lo tcp dport 3003 drop; }; }")
	hasAll(t, out, code, 0)
	c.Wait("another leader to report the port", func(ctx context.Context) bool {
		all, err := standby.Client().ListServers(ctx)
		return err == nil && len(all.Warnings) == 1 && strings.Contains(all.Warnings[0], old.Name+" runs, but the leader cannot connect")
	})
	pinnedSandbox(t, c, "", c.Nodes[0])
	if out, code := try(t, standby, "server", "step-down", "--to", old.Name); code == 0 {
		t.Errorf("the leadership returned: %s", out)
	}
	out, code = old.Run(t.Context(), "nft", "delete table inet closed")
	hasAll(t, out, code, 0)
	c.Leader()
}

// TestCreatesOutlastElections moves the leadership and then kills the leader, while SDK creates wait at the other servers.
func TestCreatesOutlastElections(t *testing.T) {
	c := threeServers(t, harness.Shape{ServersInMemory: true})
	first := c.Leader()
	standby, second := c.Others(first)[0], c.Others(first)[1]
	mustRun(t, first, "project", "quota", "default", "--sandboxes", "1")
	pinnedSandbox(t, c, "default", standby)
	created := waitingCreates(t, first, standby)
	stepDownTo(t, c, second)
	awaitWaiting(t, first, 2)
	second.Kill()
	c.Leader()
	awaitWaiting(t, first, 2)
	created()
}

// TestPythonJobUnderElections freezes the leader, and later kills the next one, while a job with the SDK's default retries uses a standby.
func TestPythonJobUnderElections(t *testing.T) {
	python := harness.Python(t, "sdk")
	c := threeServers(t, harness.Shape{ServersInMemory: true})
	first := c.Leader()
	standby, second := c.Others(first)[0], c.Others(first)[1]
	for _, m := range []*harness.Machine{first, second} { // their guests would fail with them
		mustRun(t, first, "node", "cordon", m.Name)
	}
	pinnedSandbox(t, c, "default", standby)
	in, out := standby.Pipe(t.Context(), "env", "E2B_API_URL=http://127.0.0.1:3000", "E2B_SANDBOX_URL=http://127.0.0.1:3002", "E2B_API_KEY="+c.AdminKey(),
		"no_proxy=*", "NO_PROXY=*", python, "-B", filepath.Join(harness.Root(), "test", "python", "sdk", "waiting_job.py"), "3")
	lines := bufio.NewReader(out)
	awaitRound := func() {
		t.Helper()
		for more := true; more; more = lines.Buffered() > 0 {
			if line, _ := lines.ReadString('\n'); line != "round\n" {
				rest, _ := io.ReadAll(lines)
				t.Fatalf("the job printed %s%s", line, rest)
			}
		}
	}
	awaitRound()
	first.Stop()
	c.Leader(c.Others(first)...)
	first.Cont()
	if c.Leader() != second {
		stepDownTo(t, c, second)
	}
	awaitRound()
	awaitRound()
	second.Kill()
	c.Leader()
	awaitRound()
	_ = in.Close()
	if rest, _ := io.ReadAll(lines); strings.ReplaceAll(string(rest), "round\n", "") != "passed\n" {
		t.Errorf("the job printed %s", rest)
	}
}
