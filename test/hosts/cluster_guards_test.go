package hosts_test

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/test/harness"
)

// postWithToken returns the status and the body of a guest's response, or 0 and an error's text. target is PORT/PATH.
func postWithToken(ctx context.Context, proxy *harness.Machine, id, target, token string) (status int, body string) {
	port, path, _ := strings.Cut(target, "/")
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://127.0.0.1:3002/"+path, http.NoBody)
	if err != nil {
		return 0, err.Error()
	}
	req.Header = http.Header{"E2b-Sandbox-Id": {id}, "E2b-Sandbox-Port": {port}, "X-Access-Token": {token}}
	h := proxy.HTTP()
	defer h.CloseIdleConnections()
	resp, err := h.Do(req)
	if err != nil {
		return 0, err.Error()
	}
	defer func() { _ = resp.Body.Close() }()
	text, _ := io.ReadAll(resp.Body)
	return resp.StatusCode, string(text)
}

func TestTokenRotation(t *testing.T) {
	c := harness.NewCluster(t, harness.Shape{AllInOne: true, Nodes: 1, Proxies: 1, Programs: []string{workloadDir}})
	node, proxy := c.Nodes[0], c.Proxies[0]
	before := pinnedSandbox(t, c, "", node)
	work(t, c, proxy, before.ID)
	after, err := c.Client().RotateSandboxTokens(t.Context(), before.ID)
	if err != nil {
		t.Fatal(err)
	}
	check := func() {
		t.Helper()
		for _, port := range types.PrivilegedPorts() {
			path := strconv.Itoa(int(port)) + map[uint16]string{types.AgentPort: "/files", types.InterpreterPort: "/execute"}[port]
			for token, want := range map[string]int{before.AccessToken: http.StatusUnauthorized, after.AccessToken: http.StatusBadRequest} { // it has no body
				harness.Eventually(t, func(ctx context.Context) error {
					if status, body := postWithToken(ctx, proxy, before.ID, path, token); status != want {
						return &responseError{status, path + " " + body}
					}
					return nil
				})
			}
		}
		for token, want := range map[string]string{after.AccessToken: "", "the application's own": "the application's own"} {
			if status, got := postWithToken(t.Context(), proxy, before.ID, "8000/token", token); status != http.StatusOK || got != want {
				t.Errorf("the application received %q (status %d), want %q", got, status, want)
			}
		}
	}
	check()

	mustRun(t, c.Server, "sandbox", "pause", before.ID)
	c.Server.Signal(syscall.SIGTERM)
	c.Server.Again()
	c.Wait("the node", func(ctx context.Context) bool { return nodeState(ctx, c, node) == "ready" })
	mustRun(t, c.Server, "sandbox", "resume", before.ID, "--timeout", "1h")
	check()
}

// Each sandbox of the template reports its ID to a web server for as long as it runs.
func TestWarmSandboxesReachNothing(t *testing.T) {
	lab := harness.NewLab(t)
	m, web := lab.Machine("server"), lab.Machine("web")
	var mu sync.Mutex
	requests := map[string]int{}
	site := &http.Server{Handler: http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		mu.Lock()
		defer mu.Unlock()
		requests[strings.TrimPrefix(r.URL.Path, "/")]++
	})}
	l := persist(t, func(ctx context.Context) (net.Listener, error) { return web.Listen(ctx, ":80") })
	go func() { _ = site.Serve(l) }()
	defer func() { _ = site.Close() }()

	m.Start("up", "--base-sources", "dir:"+harness.TinyTree(t, "curl"), "--network-deny", "192.168.0.0/16")
	cliOn(t, m, "project", "create", "course")
	cliOn(t, m, "project", "set-egress", "course", "--no-internet")
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "Dockerfile"), []byte("FROM base\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	cliOn(t, m, "--project", "course", "template", "build", dir, "--name", "caller", "--from-template", "base", "--ready-cmd", "true",
		"--start-cmd", "while :; do curl -sm1 http://"+web.Addr.String()+"/$(</etc/hostname); sleep 0.3; done")
	cliOn(t, m, "--project", "course", "sandbox", "create", "-t", "caller")

	cliOn(t, m, "project", "set-egress", "course", "--clear")
	var open []string
	for range 2 { // the pool has filled before the second create
		id := cliOn(t, m, "--project", "course", "sandbox", "create", "-t", "caller")
		open = append(open, id)
		harness.Eventually(t, func(context.Context) error {
			mu.Lock()
			defer mu.Unlock()
			if requests[id] < 8 {
				return errors.New("an unrestricted sandbox does not reach the server")
			}
			return nil
		})
	}
	mu.Lock()
	defer mu.Unlock()
	for id, n := range requests {
		if n > 2 && !slices.Contains(open, id) { // a new sandbox may finish a request with the build's ID
			t.Errorf("sandbox %q has sent %d requests", id, n)
		}
	}
}
