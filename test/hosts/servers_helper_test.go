package hosts_test

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// threeServers starts three servers that are also nodes and proxies, and waits until they are voters and two nodes have the template.
func threeServers(tb testing.TB, s harness.Shape) *harness.Cluster {
	tb.Helper()
	s.AllInOne = true
	c := harness.NewCluster(tb, s)
	c.AddServer("server2")
	c.AddServer("server3")
	c.Leader()
	awaitTemplateCopies(tb, c)
	return c
}

// awaitTemplateCopies waits until the default template would survive the loss of a host.
func awaitTemplateCopies(tb testing.TB, c *harness.Cluster) {
	tb.Helper()
	harness.Eventually(tb, func(ctx context.Context) error {
		base, err := c.Client().GetTemplate(ctx, "base")
		if err != nil {
			return err
		}
		copies, digest := 0, strings.TrimPrefix(base.Builds[0].ImageDigest, "sha256:")
		for _, m := range slices.Concat(c.Servers, c.Nodes) {
			if found, _ := filepath.Glob(filepath.Join(m.DataDir(), "node", "images", "*", digest)); len(found) > 0 {
				copies++
			}
		}
		if copies < 2 {
			return fmt.Errorf("the template has %d copies", copies)
		}
		return nil
	})
}

// persist repeats a request until it succeeds. A busy test host can cause an election at any time.
func persist[T any](tb testing.TB, request func(ctx context.Context) (T, error)) (out T) {
	tb.Helper()
	harness.Eventually(tb, func(ctx context.Context) (err error) {
		out, err = request(ctx)
		return err
	})
	return out
}

// pinnedSandbox creates a sandbox on a host's node, through the cluster's current server.
func pinnedSandbox(tb testing.TB, c *harness.Cluster, project string, m *harness.Machine) client.Sandbox {
	tb.Helper()
	return persist(tb, func(ctx context.Context) (client.Sandbox, error) {
		return c.Client().WithProject(project).CreateSandbox(ctx, client.CreateSandboxRequest{
			TimeoutSeconds: 900, Metadata: map[string]string{"cloister.dev/node-selector": "cloister.dev/hostname=" + m.Name},
		})
	})
}

// awaitWork waits until a workload responds with its memory intact, through a host's proxy.
func awaitWork(t *testing.T, from *harness.Machine, id string) {
	t.Helper()
	harness.Eventually(t, func(ctx context.Context) error {
		got, err := ask(ctx, from, id, "/held")
		if err == nil && !bytes.HasPrefix([]byte(got), []byte(held())) {
			t.Fatalf("sandbox %s responded with %.200q; want %q", id, got, held())
		}
		return err
	})
}

// awaitSameAudit waits until the servers' copies of the audit log are identical.
func awaitSameAudit(t *testing.T, servers ...*harness.Machine) {
	t.Helper()
	harness.Eventually(t, func(context.Context) error {
		first := servers[0].AuditLog()
		for _, m := range servers {
			if own := m.AuditLog(); len(own) == 0 || !bytes.Equal(own, first) {
				return fmt.Errorf("%s has %d bytes of audit log and %s has %d, or they differ", m.Name, len(own), servers[0].Name, len(first))
			}
		}
		return nil
	})
}

// uploadImage creates a small raw disk image, and returns the name of its file on a server.
func uploadImage(t *testing.T, api *client.Client, name string) string {
	t.Helper()
	disk := append(pattern(1<<20-len(name)), name...)
	disk[510], disk[511] = 0x55, 0xaa
	sum := sha256.Sum256(disk)
	hash := hex.EncodeToString(sum[:])
	return persist(t, func(ctx context.Context) (string, error) {
		_, uploadErr := api.PutUpload(ctx, hash, 0, true, bytes.NewReader(disk))
		if _, err := api.CreateDiskImage(ctx, client.CreateDiskImageRequest{Name: name, File: hash}); err != nil && !client.IsConflict(err) {
			return "", errors.Join(uploadErr, err)
		}
		return filepath.Join("server", "images", hash), nil
	})
}

// receiver records the sandboxes of the events that a webhook delivers.
type receiver struct {
	mu        sync.Mutex
	sandboxes []string
}

// newReceiver serves a receiver on a new host, and returns it with its URL.
func newReceiver(t *testing.T, lab *harness.Lab) (*receiver, string) {
	t.Helper()
	host, r := lab.Machine("receiver"), &receiver{}
	at := net.JoinHostPort(host.Addr.String(), "8080")
	l, err := host.Listen(t.Context(), at)
	if err != nil {
		t.Fatal(err)
	}
	server := &http.Server{Handler: http.HandlerFunc(func(_ http.ResponseWriter, req *http.Request) {
		var body client.Event
		_ = json.NewDecoder(req.Body).Decode(&body)
		r.mu.Lock()
		defer r.mu.Unlock()
		r.sandboxes = append(r.sandboxes, body.SandboxID)
	})}
	go func() { _ = server.Serve(l) }()
	t.Cleanup(func() { _ = server.Close() })
	return r, "http://" + at
}

func (r *receiver) has(sandbox string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Contains(r.sandboxes, sandbox)
}

// joinServer runs `cloister join --role server --no-start` on a host, and returns its combined output and exit code.
func joinServer(t *testing.T, through, m *harness.Machine, token string, flags ...string) (string, int) {
	t.Helper()
	args := []string{"-c", `exec "$0" "$@" 2>&1`, harness.Binary(t), "join", through.Addr.String(), "--role", "server", "--token", token, "--no-start"}
	return m.Run(t.Context(), "sh", slices.Concat(args, []string{"--data-dir", m.DataDir(), "--node-name", m.Name}, flags)...)
}

// serverNames returns the names of the servers.
func serverNames(t *testing.T, c *harness.Cluster) (names []string) {
	t.Helper()
	for _, s := range persist(t, c.Client().ListServers).Servers {
		names = append(names, s.Name)
	}
	return names
}

// stepDownTo makes a server the leader.
func stepDownTo(t *testing.T, c *harness.Cluster, to *harness.Machine) {
	t.Helper()
	harness.Eventually(t, func(ctx context.Context) error {
		if c.Leader() == to {
			return nil
		}
		api := c.Client()
		defer api.Close()
		_, err := api.StepDown(ctx, client.StepDownRequest{To: to.Name})
		return fmt.Errorf("%s does not lead yet: %w", to.Name, err)
	})
}

// waitingCreates sends a create to each server, as an SDK without retries does, and returns when all wait for the default project's quota.
// finish lifts the quota, and checks that they succeed.
func waitingCreates(t *testing.T, servers ...*harness.Machine) (finish func()) {
	t.Helper()
	key, err := servers[0].Client().CreateKey(t.Context(), client.CreateKeyRequest{Name: "waiting", Role: "sandboxes"})
	if err != nil {
		t.Fatal(err)
	}
	var creates sync.WaitGroup
	t.Cleanup(creates.Wait)
	for _, m := range servers {
		creates.Go(func() {
			out, _ := m.Run(t.Context(), "curl", "-sS", "--noproxy", "*", "-w", "%{http_code}", "-H", "X-API-Key: "+key.Secret, "--json",
				`{"templateID": "base", "metadata": {"cloister.dev/create-wait": "10m"}}`, "http://127.0.0.1:3000/sandboxes")
			if !strings.HasSuffix(out, "201") {
				t.Errorf("the waiting create on %s: %s", m.Name, out)
			}
		})
	}
	awaitWaiting(t, servers[0], len(servers))
	return func() {
		mustRun(t, servers[0], "project", "quota", "default", "--sandboxes", "10")
		creates.Wait()
	}
}

func awaitWaiting(t *testing.T, m *harness.Machine, creates int) {
	t.Helper()
	harness.Eventually(t, func(ctx context.Context) error {
		if st, err := m.Client().GetStatus(ctx); err != nil || st.Waiting == nil || st.Waiting.ForQuota < creates {
			return errors.Join(err, errors.New("the creates do not wait yet"))
		}
		return nil
	})
}
