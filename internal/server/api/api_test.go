package api_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strconv"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"go.uber.org/goleak"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/api"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/store"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// caller sends requests to a handler.
type caller struct {
	handler http.Handler
	key     string
}

func newCaller(tb testing.TB) (*servertest.Cluster, *caller) {
	tb.Helper()
	c := servertest.NewCluster(tb, nil)
	return c, &caller{handler: c.Handler(), key: c.Key(tb)}
}

func (c *caller) do(method, target, body string, header ...string) *httptest.ResponseRecorder {
	r := httptest.NewRequest(method, target, strings.NewReader(body))
	r.ContentLength = -1 // clients send their bodies chunked
	if c.key != "" {
		r.Header.Set("X-API-KEY", c.key)
	}
	for i := 0; i < len(header); i += 2 {
		r.Header.Set(header[i], header[i+1])
	}
	w := httptest.NewRecorder()
	c.handler.ServeHTTP(w, r)
	return w
}

func decode[T any](t *testing.T, w *httptest.ResponseRecorder) T {
	t.Helper()
	var v T
	if err := json.Unmarshal(w.Body.Bytes(), &v); err != nil {
		t.Fatalf("%d %q: %v", w.Code, w.Body, err)
	}
	return v
}

type failure struct {
	Code      int
	Message   string
	ErrorCode string `json:"error_code"`
}

// create creates a sandbox and returns its ID.
func (c *caller) create(t *testing.T, body string) string {
	t.Helper()
	w := c.do("POST", "/v2/sandboxes", body)
	if w.Code != http.StatusCreated {
		t.Fatalf("create: %d %s", w.Code, w.Body)
	}
	return decode[struct{ SandboxID string }](t, w).SandboxID
}

const missingSandboxID = "iaaaaaaxxxxxxxxxxxxx"

func TestDefaultTimeouts(t *testing.T) {
	_, c := newCaller(t)
	for target, want := range map[string]time.Duration{"/v2/sandboxes": 300 * time.Second, "/sandboxes": 15 * time.Second} {
		w := c.do("POST", target, `{"templateID":"base"}`)
		id := decode[struct{ SandboxID string }](t, w).SandboxID
		d := decode[struct{ StartedAt, EndAt time.Time }](t, c.do("GET", "/sandboxes/"+id, ""))
		if got := d.EndAt.Sub(d.StartedAt); got != want {
			t.Errorf("%s: TTL is %v, want %v", target, got, want)
		}
	}
}

// TestPortsClosed checks that every response for a sandbox with closed ports has the traffic token. The token is fixed for the sandbox's
// lifetime, and differs for its forks.
func TestPortsClosed(t *testing.T) {
	_, c := newCaller(t)
	type answer struct{ SandboxID, TrafficAccessToken string }
	made := decode[answer](t, c.do("POST", "/v2/sandboxes", `{"templateID":"base","network":{"allowPublicTraffic":false,`+
		`"maskRequestHost":"localhost:${PORT}","httpsPorts":[8443,443]}}`))
	if len(made.TrafficAccessToken) < 64 {
		t.Fatalf("%+v", made)
	}
	const network = `"network":{"allowPublicTraffic":false,"maskRequestHost":"localhost:${PORT}","httpsPorts":[443,8443],"exposeLocalhostPorts":true}`
	for _, step := range []string{"/v2/sandboxes/ID/connect", "/sandboxes/ID/pause", "/v2/sandboxes/ID/connect"} {
		w := c.do("POST", strings.Replace(step, "ID", made.SandboxID, 1), "")
		if strings.HasSuffix(step, "connect") && decode[answer](t, w) != made {
			t.Errorf("%s: %s", step, w.Body)
		}
		if w := c.do("GET", "/sandboxes/"+made.SandboxID, ""); !strings.Contains(w.Body.String(), network) {
			t.Errorf("after %s: %s", step, w.Body)
		}
	}
	forks := decode[[]struct{ Sandbox answer }](t, c.do("POST", "/sandboxes/"+made.SandboxID+"/fork", ""))
	fork := forks[0].Sandbox
	if len(fork.TrafficAccessToken) < 64 || fork.TrafficAccessToken == made.TrafficAccessToken {
		t.Errorf("fork has no traffic token of its own: %+v", fork)
	}
	if w := c.do("GET", "/sandboxes/"+fork.SandboxID, ""); !strings.Contains(w.Body.String(), network) {
		t.Errorf("fork did not inherit the network settings: %s", w.Body)
	}
}

func TestMetadataFilter(t *testing.T) {
	_, c := newCaller(t)
	metadata := map[string]string{"k a": "v&1", "plus+": "100%", "ünï": "=;,"}
	body, err := json.Marshal(map[string]any{"templateID": "base", "metadata": metadata})
	if err != nil {
		t.Fatal(err)
	}
	id := c.create(t, string(body))
	c.create(t, `{"templateID":"base"}`)
	// As on the wire.
	for _, filter := range []string{"k%252520a%3Dv%2525261", wireFilter(metadata)} {
		w := c.do("GET", "/v2/sandboxes?metadata="+filter, "")
		got := decode[[]struct {
			SandboxID string
			Metadata  map[string]string
		}](t, w)
		if len(got) != 1 || got[0].SandboxID != id || got[0].Metadata["k a"] != "v&1" || w.Header().Get("X-Total-Running") != "1" {
			t.Errorf("%s: %s", filter, w.Body)
		}
	}
}

// wireFilter encodes a filter three times over, as clients do.
func wireFilter(m map[string]string) string {
	inner := url.Values{}
	for k, v := range m {
		inner.Set(url.PathEscape(k), strings.ReplaceAll(url.PathEscape(v), "+", "%2B"))
	}
	return url.QueryEscape(inner.Encode())
}

func TestPagination(t *testing.T) {
	_, c := newCaller(t)
	for range 5 {
		c.create(t, `{"templateID":"base"}`)
	}
	seen, token := 0, ""
	for {
		w := c.do("GET", "/v2/sandboxes?limit=2&state=running&nextToken="+token, "")
		if w.Header().Get("X-Total-Running") != "5" {
			t.Errorf("X-Total-Running %q", w.Header().Get("X-Total-Running"))
		}
		seen += len(decode[[]any](t, w))
		if token = w.Header().Get("X-Next-Token"); token == "" {
			break
		}
	}
	if seen != 5 {
		t.Errorf("listed %d sandboxes, want 5", seen)
	}
	if w := c.do("GET", "/v2/sandboxes?state=paused", ""); w.Header().Get("X-Total-Running") != "" {
		t.Error("X-Total-Running is set, but the query excludes running sandboxes")
	}
}

func TestAuthentication(t *testing.T) {
	cluster, c := newCaller(t)
	good := c.key
	tests := []struct {
		name, header, value string
		status              int
	}{
		{"none", "X-Other", "x", 401},
		{"key", "X-API-KEY", good, 200},
		{"bearer", "Authorization", "Bearer " + good, 200},
		{"lower-case bearer", "Authorization", "bearer " + good, 200},
		{"wrong key", "X-API-KEY", "e2b_" + strings.Repeat("0", 40), 401},
		{"basic", "Authorization", "Basic " + good, 401},
		{"empty bearer", "Authorization", "Bearer ", 401},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			for _, target := range []string{"/v2/sandboxes", "/v1/status", "/templates", "/v1/openapi.json"} {
				r := httptest.NewRequest(http.MethodGet, target, nil)
				r.Header.Set(tt.header, tt.value)
				w := httptest.NewRecorder()
				c.handler.ServeHTTP(w, r)
				if w.Code != tt.status {
					t.Errorf("%s: %d %s", target, w.Code, w.Body)
				}
				if w.Code == 401 && decode[failure](t, w).Code != 401 {
					t.Errorf("%s: %s", target, w.Body)
				}
			}
		})
	}
	t.Run("every other route", func(t *testing.T) {
		c.key = ""
		for _, target := range []string{"GET /nothing", "PUT /sandboxes", "DELETE /sandboxes/x", "POST /v1/keys", "GET /teams", "POST /volumes"} {
			method, path, _ := strings.Cut(target, " ")
			if w := c.do(method, path, "{}"); w.Code != 401 {
				t.Errorf("%s: %d", target, w.Code)
			}
		}
	})
	t.Run("local socket", func(t *testing.T) {
		r := httptest.NewRequest(http.MethodGet, "/v1/status", nil)
		w := httptest.NewRecorder()
		c.handler.ServeHTTP(w, r.WithContext(api.WithLocalAdmin(r.Context())))
		if w.Code != 200 {
			t.Errorf("%d %s", w.Code, w.Body)
		}
	})
	t.Run("revoked", func(t *testing.T) {
		cluster.Key(t) // the last admin key cannot be revoked
		if err := cluster.Records.RevokeKey(t.Context(), cluster.KeyID(t, good)); err != nil {
			t.Fatal(err)
		}
		c.key = good
		if w := c.do("GET", "/v1/status", ""); w.Code != 401 {
			t.Errorf("%d", w.Code)
		}
	})
}

func TestNoCapacity(t *testing.T) {
	cluster, c := newCaller(t)
	servertest.RefuseAtOnce(t, cluster)
	cluster.Node.Room = 1
	c.create(t, `{"templateID":"base"}`)
	w := c.do("POST", "/v2/sandboxes", `{"templateID":"base"}`)
	if n, err := strconv.Atoi(w.Header().Get("Retry-After")); w.Code != 503 || err != nil || n < 1 {
		t.Errorf("%d, Retry-After %q: %s", w.Code, w.Header().Get("Retry-After"), w.Body)
	}
	cluster.Agents.Set("aaaaaa", nil)
	if w = c.do("POST", "/v2/sandboxes", `{"templateID":"base"}`); w.Code != 503 || !strings.Contains(w.Body.String(), "not connected") {
		t.Errorf("%d %s", w.Code, w.Body)
	}
}

func TestFailedSandboxShowsItsReason(t *testing.T) {
	cluster, c := newCaller(t)
	id := c.create(t, `{"templateID":"base"}`)
	cluster.Node.Crash(types.SandboxID(id), "out of memory: limit 512 MiB")
	if err := cluster.Report(t, cluster.Node, false); err != nil {
		t.Fatal(err)
	}
	for _, target := range []string{"/sandboxes/" + id, "/v1/sandboxes/" + id} {
		w := c.do("GET", target, "")
		got := decode[struct{ State, Reason string }](t, w)
		if w.Code != 200 || got.State != "failed" || got.Reason != "out of memory: limit 512 MiB" {
			t.Errorf("%s: %d %s", target, w.Code, w.Body)
		}
	}
	if w := c.do("POST", "/v2/sandboxes/"+id+"/connect", ""); w.Code != 404 || !strings.Contains(w.Body.String(), "out of memory") {
		t.Errorf("%d %s", w.Code, w.Body)
	}
	if got := decode[[]any](t, c.do("GET", "/v2/sandboxes", "")); len(got) != 0 {
		t.Errorf("listed: %v", got)
	}
	if got := decode[[]any](t, c.do("GET", "/v1/sandboxes?state=failed", "")); len(got) != 1 {
		t.Errorf("listed: %v", got)
	}
}

func TestInternalErrorsAndPanics(t *testing.T) {
	cluster := servertest.NewCluster(t, nil)
	var log bytes.Buffer
	registry := prometheus.NewRegistry()
	handler := api.New(api.Config{
		Server: cluster.Server, Auth: cluster.Keys(), Log: slog.New(slog.NewJSONHandler(&log, nil)), Metrics: registry,
	})
	c := &caller{handler: handler, key: cluster.Key(t)}
	cluster.Node.Fail(connect.NewError(connect.CodeInternal, errors.New("secret detail")))
	w := c.do("POST", "/v2/sandboxes", `{"templateID":"base"}`)
	if w.Code != 500 || strings.Contains(w.Body.String(), "secret") || !strings.Contains(w.Body.String(), w.Header().Get("X-Request-Id")) {
		t.Errorf("%d %s", w.Code, w.Body)
	}
	if !strings.Contains(log.String(), "secret detail") || !strings.Contains(log.String(), `"level":"ERROR"`) {
		t.Errorf("log %s", &log)
	}
	log.Reset()
	broken := &caller{handler: api.New(api.Config{Server: &server.Server{}, Auth: cluster.Keys(), Log: slog.New(slog.NewJSONHandler(&log, nil))}), key: c.key}
	if w = broken.do("GET", "/v1/status", ""); w.Code != 500 || decode[failure](t, w).Code != 500 {
		t.Errorf("%d %s", w.Code, w.Body)
	}
	if !strings.Contains(log.String(), "panic") || strings.Contains(log.String(), c.key) {
		t.Errorf("log %s", &log)
	}
	if n, err := testutil.GatherAndCount(registry, "cloister_api_requests_total", "cloister_api_request_seconds"); err != nil || n != 2 {
		t.Errorf("%d series, %v", n, err)
	}
}

func TestLimits(t *testing.T) {
	_, c := newCaller(t)
	w := c.do("POST", "/v2/sandboxes", `{"templateID":"base","x":"`+strings.Repeat("a", 16<<20)+`"}`)
	if w.Code != http.StatusRequestEntityTooLarge || decode[failure](t, w).Code != w.Code {
		t.Errorf("%d %s", w.Code, w.Body)
	}
}

// TestShouldRetry checks the retry hint of creates. Without it, the SDKs retry every 503.
func TestShouldRetry(t *testing.T) {
	cluster, c := newCaller(t)
	servertest.RefuseAtOnce(t, cluster)
	create := func() *httptest.ResponseRecorder { return c.do("POST", "/v2/sandboxes", `{"templateID":"base"}`) }
	check := func(name string, w *httptest.ResponseRecorder, status int, retry, after, code string) {
		t.Helper()
		got := decode[struct {
			ErrorCode string `json:"error_code"`
		}](t, w)
		if w.Code != status || w.Header().Get("Should-Retry") != retry || w.Header().Get("Retry-After") != after || got.ErrorCode != code {
			t.Errorf("%s: %d %v %s", name, w.Code, w.Header(), w.Body)
		}
	}
	cluster.Node.Room = 1
	check("made", create(), 201, "", "", "")
	check("no room", create(), 503, "true", "1", "sandbox_capacity_unavailable")
	check("wrong", c.do("POST", "/v2/sandboxes", `{}`), 400, "false", "", "")
	cluster.Node.Fail(connect.NewError(connect.CodeUnavailable, errors.New("connection reset by peer")))
	check("perhaps made", create(), 504, "false", "", "")
	cluster.Agents.Set("aaaaaa", nil)
	check("not made", create(), 503, "true", "1", "")
}

// TestNoRetryAfterTheTermEnds ends the leader's term while a node creates a sandbox. Only an idempotency key makes a retry safe.
func TestNoRetryAfterTheTermEnds(t *testing.T) {
	cluster, _ := newCaller(t)
	cluster.Node.Fail(servertest.ErrUnreachable)
	ctx, depose := context.WithCancelCause(t.Context())
	depose(store.ErrDeposed)
	for key, want := range map[string]string{"": "504 false", "once": "503 true"} {
		w, r := httptest.NewRecorder(), httptest.NewRequestWithContext(ctx, "POST", "/v2/sandboxes", strings.NewReader(`{"templateID":"base"}`))
		r.Header.Set("X-Api-Key", cluster.Key(t))
		r.Header.Set("Idempotency-Key", key)
		cluster.Handler().ServeHTTP(w, r)
		if got := fmt.Sprint(w.Code, " ", w.Header().Get("Should-Retry")); got != want {
			t.Errorf("idempotency key %q: %s, %s; want %s", key, got, w.Body, want)
		}
	}
}

func TestCrossOrigin(t *testing.T) {
	_, c := newCaller(t)
	r := httptest.NewRequest(http.MethodOptions, "/v2/sandboxes", nil)
	r.Header.Set("Origin", "https://example.com")
	r.Header.Set("Access-Control-Request-Method", "POST")
	r.Header.Set("Access-Control-Request-Headers", "x-api-key,content-type")
	w := httptest.NewRecorder()
	c.handler.ServeHTTP(w, r)
	if w.Code != 204 || w.Header().Get("Access-Control-Allow-Origin") != "*" || w.Header().Get("Access-Control-Allow-Headers") != "x-api-key,content-type" {
		t.Errorf("%d %v", w.Code, w.Header())
	}
}

// TestOverHTTP checks what only a real connection shows.
func TestOverHTTP(t *testing.T) {
	cluster := servertest.NewCluster(t, nil)
	base, key := cluster.Serve(t)
	client := &http.Client{}
	defer client.CloseIdleConnections()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, base+"/v2/sandboxes", io.NopCloser(strings.NewReader(`{"templateID":"base"}`)))
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("X-API-KEY", key)
	resp, err := client.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = resp.Body.Close() }()
	if resp.StatusCode != http.StatusCreated || resp.ContentLength <= 0 {
		t.Errorf("%d, length %d", resp.StatusCode, resp.ContentLength)
	}
}
