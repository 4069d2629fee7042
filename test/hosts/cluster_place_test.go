package hosts_test

import (
	"bytes"
	"context"
	"encoding/json"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// TestClusterPlacement covers node reports, sandbox placement, template distribution and idempotent creates.
func TestClusterPlacement(t *testing.T) {
	c := harness.NewCluster(t, harness.Shape{Nodes: 2, Flags: fastFailureFlags("--pool-max", "0", "--pool-min", "0")})
	t.Run("nodes", func(t *testing.T) {
		for _, m := range c.Nodes {
			n := mustNode(t, c, m)
			if n.Capacity.MilliCPU <= 0 || n.Capacity.MemoryBytes <= 0 || n.Capacity.DiskBytes <= 0 || n.Architecture == "" || n.Kernel == "" ||
				len(n.CPUFeatures) == 0 || len(n.Engines) == 0 || n.Version == "" || n.StateAt.IsZero() || n.Address == "" {
				t.Errorf("node %s reports %+v", m.Name, n)
			}
		}
	})
	t.Run("cut", func(t *testing.T) {
		m := c.Nodes[1]
		id, since := mustNode(t, c, m).ID, time.Now()
		c.Lab.Isolate(m)
		c.Wait("the node to be down", func(ctx context.Context) bool { return nodeState(ctx, c, m) == "down" })
		c.Lab.Heal()
		c.Wait("the node to be back", func(ctx context.Context) bool { return nodeState(ctx, c, m) == "ready" })
		if events := awaitEvents(c, client.ListEventsOptions{Type: "node_down", Limit: 5}); len(events) != 1 {
			t.Errorf("%d events for the node that was down; want 1", len(events))
		}
		// The node is suspect for only a second, which polling can miss.
		suspect := awaitEvents(c, client.ListEventsOptions{Type: "node_suspect", Since: since})
		if !slices.ContainsFunc(suspect, func(e client.Event) bool { return e.NodeID == id }) {
			t.Errorf("the node was not suspect before it was down: %+v", suspect)
		}
	})
	t.Run("idempotent create", func(t *testing.T) { idempotentCreate(t, c) })
	t.Run("burst", func(t *testing.T) { burst(t, c) })
	t.Run("placement", func(t *testing.T) { checkTemplatePrefetch(t, c) })
}

// fetchedBy counts the images that the hosts fetched from other hosts.
func fetchedBy(machines ...*harness.Machine) int {
	n := 0
	for _, m := range machines {
		n += len(m.LogLines(`"msg":"image fetched"`, 100))
	}
	return n
}

// checkTemplatePrefetch checks that nodes prefetch templates, either because of a placement policy or because they just joined.
func checkTemplatePrefetch(t *testing.T, c *harness.Cluster) {
	t.Helper()
	if out, code := c.Server.CLI(t.Context(), "sandbox", "kill", "--all"); code != 0 {
		t.Fatalf("kill --all: %s", out)
	}
	joiner := c.Join(c.Lab.Machine("joiner"), "node")
	began, s := time.Now(), client.Sandbox{}
	c.Wait("a sandbox on the node that joined", func(ctx context.Context) bool {
		var err error
		began = time.Now()
		s, err = c.Client().CreateSandbox(ctx, client.CreateSandboxRequest{TimeoutSeconds: 900})
		return err == nil && c.Machine(s.NodeID) == joiner
	})
	lines := joiner.LogLines(`"msg":"image fetched"`, 1)
	var fetched struct{ Time time.Time }
	if len(lines) != 1 || json.Unmarshal([]byte(lines[0]), &fetched) != nil || fetched.Time.After(began) {
		t.Errorf("sandbox created on the new node at %s, template fetches: %q; want one earlier fetch", began, lines)
	}

	before, whole := fetchedBy(append(c.Nodes, joiner)...), fetchedBytes(t, joiner)
	movedBefore := fetchedBytes(t, append(c.Nodes, joiner)...)
	buildOnBase(t, c, "app")
	for _, step := range []struct {
		policy string
		copies int
	}{{"2", 1}, {"all", 2}} {
		if out, code := c.Server.CLI(t.Context(), "template", "placement", "app", step.policy); code != 0 {
			t.Fatalf("placement: exit code %d, %s", code, out)
		}
		c.Wait("copies for "+step.policy, func(context.Context) bool { return fetchedBy(append(c.Nodes, joiner)...) >= before+step.copies })
		if got := fetchedBy(append(c.Nodes, joiner)...) - before; got != step.copies {
			t.Errorf("placement %s: %d copies were made; want %d", step.policy, got, step.copies)
		}
	}
	if moved := fetchedBytes(t, append(c.Nodes, joiner)...) - movedBefore; moved > whole/10 {
		t.Errorf("two copies of a template that adds one file took %d bytes; its base has %d", moved, whole)
	}
	t.Run("eviction", func(t *testing.T) { checkEviction(t, c, joiner) })
}

// checkEviction leaves a node too little disk space. It must evict app, but not base, which a sandbox uses.
func checkEviction(t *testing.T, c *harness.Cluster, m *harness.Machine) {
	t.Helper()
	evicted := func() int { return len(m.LogLines(`"msg":"image evicted"`, 100)) }
	mustRun(t, c.Server, "template", "placement", "app", "on_demand")
	m.Signal(os.Interrupt)
	m.Again("--reserved-disk", "1000000GiB")
	c.Wait("an eviction", func(context.Context) bool { return evicted() > 0 })
	m.Signal(os.Interrupt)
	m.Again("--reserved-disk", "16MiB")
	before, s := fetchedBy(m), client.Sandbox{}
	c.Wait("a sandbox from the evicted template", func(ctx context.Context) bool {
		var err error
		s, err = c.Client().CreateSandbox(ctx, client.CreateSandboxRequest{
			Template: "app", Metadata: map[string]string{"cloister.dev/node-selector": "cloister.dev/node=" + mustNode(t, c, m).ID},
		})
		return err == nil
	})
	if out := mustRun(t, c.Server, "sandbox", "exec", s.ID, "--", "cat", "/built"); out != "app\n" || evicted() != 1 || fetchedBy(m) != before+1 {
		t.Errorf("read %q after %d evictions and %d fetches; want the template's file after one of each", out, evicted(), fetchedBy(m)-before)
	}
}

// buildOnBase builds a template that adds the file /built, which contains the template's name, to base.
func buildOnBase(t *testing.T, c *harness.Cluster, name string) {
	t.Helper()
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "Dockerfile"), []byte("FROM base\nUSER root\nRUN echo "+name+" > /built\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if out, code := c.Server.CLI(t.Context(), "template", "build", dir, "--name", name, "--from-template", "base"); code != 0 {
		t.Fatalf("build: exit code %d, %s", code, out)
	}
}

// fetchedBytes sums the bytes that the hosts downloaded for images.
func fetchedBytes(t *testing.T, machines ...*harness.Machine) (sum int64) {
	t.Helper()
	for _, m := range machines {
		for _, line := range m.LogLines(`"msg":"image fetched"`, 100) {
			var fetched struct{ Bytes int64 }
			if err := json.Unmarshal([]byte(line), &fetched); err != nil {
				t.Fatal(err)
			}
			sum += fetched.Bytes
		}
	}
	return sum
}

// createWith creates a sandbox with an idempotency key.
func createWith(t *testing.T, c *harness.Cluster, key string, body client.CreateSandboxRequest) (client.Sandbox, int) {
	t.Helper()
	raw, err := json.Marshal(body)
	if err != nil {
		t.Fatal(err)
	}
	h := &http.Client{Transport: &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "unix", filepath.Join(c.Server.DataDir(), "cloister.sock"))
	}}}
	defer h.CloseIdleConnections()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://cloister/v1/sandboxes", bytes.NewReader(raw))
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Content-Type", "application/json")
	if key != "" {
		req.Header.Set("Idempotency-Key", key)
	}
	resp, err := h.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = resp.Body.Close() }()
	var s client.Sandbox
	_ = json.NewDecoder(resp.Body).Decode(&s) // the caller checks the status
	return s, resp.StatusCode
}

// idempotentCreate repeats a create with the same idempotency key, also after a server restart.
func idempotentCreate(t *testing.T, c *harness.Cluster) {
	t.Helper()
	body := client.CreateSandboxRequest{TimeoutSeconds: 900}
	first, code := createWith(t, c, "key-1", body)
	if first.ID == "" {
		t.Fatalf("create: status %d", code)
	}
	if again, code := createWith(t, c, "key-1", body); again.ID != first.ID {
		t.Errorf("repeated create: %s, status %d; want %s", again.ID, code, first.ID)
	}
	c.Server.Kill()
	c.Server.Again()
	c.Wait("the nodes", func(ctx context.Context) bool {
		return nodeState(ctx, c, c.Nodes[0]) == "ready" && nodeState(ctx, c, c.Nodes[1]) == "ready"
	})
	if again, code := createWith(t, c, "key-1", body); again.ID != first.ID {
		t.Errorf("repeated create after a server restart: %s, status %d; want %s", again.ID, code, first.ID)
	}
	if other, _ := createWith(t, c, "key-2", body); other.ID == first.ID {
		t.Error("a different idempotency key returned the same sandbox")
	}
}

// burst requests more sandboxes than the nodes can hold, from two clients concurrently.
func burst(t *testing.T, c *harness.Cluster) {
	t.Helper()
	room := int64(0)
	for _, m := range c.Nodes {
		n := mustNode(t, c, m)
		room += n.Capacity.MemoryBytes - n.Allocated.MemoryBytes
	}
	refuseAtOnce(t, c.Client(), "default")
	const asked = 16
	size := client.Resources{MemoryBytes: room / 8 >> 20 << 20, MilliCPU: 100}
	var made sync.Map
	var all sync.WaitGroup
	for range asked {
		all.Go(func() {
			if s, code := createWith(t, c, "", client.CreateSandboxRequest{TimeoutSeconds: 900, Resources: size}); code == http.StatusCreated {
				made.Store(s.ID, nil)
			}
		})
	}
	all.Wait()
	count := 0
	made.Range(func(any, any) bool { count++; return true })
	for _, m := range c.Nodes {
		n := mustNode(t, c, m)
		if n.Allocated.MemoryBytes > n.Capacity.MemoryBytes || n.Allocated.MilliCPU > n.Capacity.MilliCPU {
			t.Errorf("node %s allocated %+v, more than its capacity %+v", m.Name, n.Allocated, n.Capacity)
		}
	}
	if count < 5 || count > 8 {
		t.Errorf("created %d of %d sandboxes that each need an eighth of the capacity; want 5 to 8", count, asked)
	}
	// Zero is also correct. A server that has just started may skip a node that reconnects slowly, and build the template on the other
	// node.
	if fetched := fetchedBy(c.Nodes...); fetched > 1 {
		t.Errorf("the template was fetched %d times; want concurrent creates to share one fetch", fetched)
	}
}
