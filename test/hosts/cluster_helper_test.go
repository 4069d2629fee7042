package hosts_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

const (
	workloadDir  = "testdata/workload"
	workloadPort = "8000"
	workloadMiB  = 32
	// requestGap is the pause between the requests of a background client. Without it, the client takes every idle CPU cycle.
	requestGap = 10 * time.Millisecond
)

// held returns the expected response of a workload to GET /held, without the request counter.
var held = sync.OnceValue(func() string {
	return fmt.Sprintf("%x %q <nil>", crc32.ChecksumIEEE(pattern(workloadMiB<<20)), "written before")
})

// pattern matches the function of the same name in the workload.
func pattern(n int) []byte {
	b := make([]byte, n)
	x := uint64(88172645463325252)
	for i := range b {
		x ^= x << 13
		x ^= x >> 7
		x ^= x << 17
		b[i] = byte(x)
	}
	return b
}

// sandboxOn creates a sandbox on a node by cordoning the other nodes during the create.
func sandboxOn(t *testing.T, c *harness.Cluster, m *harness.Machine) client.Sandbox {
	t.Helper()
	return sandboxWith(t, c, m, nil)
}

// sandboxWith is sandboxOn for a sandbox with metadata.
func sandboxWith(t *testing.T, c *harness.Cluster, m *harness.Machine, metadata map[string]string) client.Sandbox {
	t.Helper()
	all, err := c.Client().ListNodes(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	cordon := func(yes bool) {
		for _, other := range all {
			if other.Name == m.Name || other.Cordoned || other.State != "ready" && other.State != "suspect" { // a node that is suspect now can be ready for the create
				continue
			}
			if _, err := c.Client().UpdateNode(t.Context(), other.ID, client.UpdateNodeRequest{Cordoned: &yes}); err != nil {
				t.Fatal(err)
			}
		}
	}
	cordon(true) // a node selector would pin the sandbox permanently
	s, err := c.Client().CreateSandbox(t.Context(), client.CreateSandboxRequest{TimeoutSeconds: 900, Metadata: metadata})
	if err != nil {
		t.Fatal(err)
	}
	cordon(false)
	if got := c.Machine(s.NodeID); got != m {
		t.Fatalf("sandbox on %s; want %s", got.Name, m.Name)
	}
	return s
}

// work starts the workload in a sandbox, and waits until it responds through a proxy.
func work(t *testing.T, c *harness.Cluster, from *harness.Machine, id string) {
	t.Helper()
	script := fmt.Sprintf("set -e; echo kept > /tmp/kept; /bin/workload %d >/dev/null 2>&1 & echo $! > /tmp/pid", workloadMiB)
	if out, code := c.Server.CLI(t.Context(), "sandbox", "exec", "-u", "root", id, script); code != 0 {
		t.Fatalf("start the workload: exit code %d, %s", code, out)
	}
	c.Wait("the workload", func(ctx context.Context) bool {
		got, err := ask(ctx, from, id, "/held")
		return err == nil && strings.HasPrefix(got, held())
	})
}

// checkWork checks that a workload's memory and open file are intact.
func checkWork(t *testing.T, c *harness.Cluster, from *harness.Machine, id string) {
	t.Helper()
	if got, err := ask(t.Context(), from, id, "/held"); err != nil || !strings.HasPrefix(got, held()) {
		t.Errorf("sandbox %s responded with %.200q, %v; want %q", id, got, err, held())
	}
	out, code := c.Server.CLI(t.Context(), "sandbox", "exec", "-u", "root", id, "cat /tmp/kept && kill -0 $(cat /tmp/pid)")
	if code != 0 || out != "kept\n" {
		t.Errorf("in sandbox %s: exit code %d, output %q", id, code, out)
	}
}

// responseError is a response with a status other than 200.
type responseError struct {
	status int
	body   string
}

func (e *responseError) Error() string { return strconv.Itoa(e.status) + ": " + e.body }

// statusOf returns the status of an answerError, or 0 for any other error.
func statusOf(err error) int {
	if a, ok := errors.AsType[*responseError](err); ok {
		return a.status
	}
	return 0
}

// ask sends one request to the workload in a sandbox through a host's proxy.
func ask(ctx context.Context, proxy *harness.Machine, id, path string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	h := proxy.HTTP()
	defer h.CloseIdleConnections()
	return send(ctx, h, id, path, nil)
}

// send sends a GET request, or a POST request if there is a body.
func send(ctx context.Context, h *http.Client, id, path string, body []byte) (string, error) {
	method := http.MethodGet
	if body != nil {
		method = http.MethodPost
	}
	req, err := http.NewRequestWithContext(ctx, method, "http://127.0.0.1:3002"+path, bytes.NewReader(body))
	if err != nil {
		return "", err
	}
	req.Header.Set("E2b-Sandbox-Id", id)
	req.Header.Set("E2b-Sandbox-Port", workloadPort)
	resp, err := h.Do(req)
	if err != nil {
		return "", err
	}
	defer func() { _ = resp.Body.Close() }()
	text, err := io.ReadAll(resp.Body)
	if err == nil && resp.StatusCode != http.StatusOK {
		err = &responseError{resp.StatusCode, string(text)}
	}
	return string(text), err
}

// traffic is a client that sends requests sequentially.
type traffic struct {
	name   string
	cancel context.CancelFunc
	done   sync.WaitGroup

	mu      sync.Mutex
	count   int
	errs    []string
	longest time.Duration
}

// trafficTo sends requests to a sandbox through a proxy until it is stopped. With post, the requests have a body. With fresh, each uses a
// new connection.
func trafficTo(t *testing.T, proxy *harness.Machine, id string, post, fresh bool) *traffic {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	f := &traffic{name: fmt.Sprintf("requests to %s by way of %s (post %t, fresh %t)", id, proxy.Name, post, fresh), cancel: cancel}
	f.done.Go(func() {
		h := proxy.HTTP()
		defer h.CloseIdleConnections()
		for ; ctx.Err() == nil; pause(ctx, requestGap) {
			began := time.Now()
			path, body, want := "/ok", []byte(nil), "ok"
			if post {
				path, want = "/echo", strings.Repeat("x", 1000)
				body = []byte(want)
			}
			got, err := send(ctx, h, id, path, body)
			if ctx.Err() != nil {
				return
			}
			if err == nil && got != want {
				err = fmt.Errorf("answer of %d bytes, %.40q", len(got), got)
			}
			f.note(time.Since(began), err)
			if fresh {
				h.CloseIdleConnections()
			}
		}
	})
	t.Cleanup(f.stop)
	return f
}

func (f *traffic) stop() {
	f.cancel()
	f.done.Wait()
}

func (f *traffic) note(took time.Duration, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.count++
	f.longest = max(f.longest, took)
	if err != nil && len(f.errs) < 5 {
		f.errs = append(f.errs, err.Error())
	}
}

// check stops the client and reports its errors.
func (f *traffic) check(t *testing.T) {
	t.Helper()
	f.stop()
	t.Logf("%s: %d, the longest took %s", f.name, f.count, f.longest)
	if len(f.errs) > 0 || f.count == 0 {
		t.Errorf("%s: %d, errors: %s", f.name, f.count, strings.Join(f.errs, "\n"))
	}
}

// sentriesIn returns the name of the host of each of a sandbox's sentry processes.
func sentriesIn(t *testing.T, c *harness.Cluster, id string) []string {
	t.Helper()
	var out []string
	for _, m := range c.Nodes {
		for range sentries(t, m.DataDir(), id) {
			out = append(out, m.Name)
		}
	}
	return out
}
