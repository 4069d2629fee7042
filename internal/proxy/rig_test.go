package proxy

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/goleak"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

func TestMain(m *testing.M) {
	flag.Parse()
	goleak.VerifyTestMain(bothPaths{m})
}

// dataPath is the HTTP/1.1 data path that newRig configures.
var dataPath = HTTP1Fast

// bothPaths runs all tests once for each data path.
type bothPaths struct{ m *testing.M }

func (b bothPaths) Run() int {
	if f := flag.Lookup("test.fuzz"); f != nil && f.Value.String() != "" {
		return b.m.Run()
	}
	for _, dataPath = range []string{HTTP1Standard, HTTP1Fast} {
		if code := b.m.Run(); code != 0 {
			_, _ = fmt.Fprintln(os.Stderr, "HTTP/1.1 was", dataPath)
			return code
		}
	}
	return 0
}

const testID = types.SandboxID("i0node0abcdefghijklm")

// fakeCluster is a fake router, dialer and signature resolver backed by in-process servers.
type fakeCluster struct {
	mu     sync.Mutex
	routes map[types.SandboxID]types.Route
	addrs  map[string]string // id:port -> address
	conns  map[types.SandboxID][]net.Conn
	signed map[types.SignedURL]types.SandboxID
	// signer holds the token of every signature. revoked is the one holder that has been revoked.
	signer, revoked types.Holder
	holdersErr      error
	unlisted        types.Holder
	listedAt        time.Time

	routeChanged chan struct{} // closed by the next change of a route

	routeErr, dialErr error
	onDial            func()
	onRoute           func() // once a route has been read
	onWake            func(context.Context, types.SandboxID) (types.Route, error)
	dials, wakes      atomic.Int64
}

func newFakeCluster() *fakeCluster {
	return &fakeCluster{
		routes: map[types.SandboxID]types.Route{}, addrs: map[string]string{}, conns: map[types.SandboxID][]net.Conn{}, signed: map[types.SignedURL]types.SandboxID{},
		routeChanged: make(chan struct{}),
	}
}

func (w *fakeCluster) Route(_ context.Context, id types.SandboxID) (types.Route, error) {
	if w.onRoute != nil {
		defer w.onRoute()
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.routeErr != nil {
		return types.Route{}, w.routeErr
	}
	r, ok := w.routes[id]
	if !ok {
		return types.Route{}, errdefs.NotFoundf("sandbox %s", id)
	}
	return r, nil
}

func (w *fakeCluster) Await(ctx context.Context, id types.SandboxID, seen types.Route) (types.Route, error) {
	for {
		w.mu.Lock()
		news := w.routeChanged
		w.mu.Unlock()
		r, err := w.Route(ctx, id)
		if err != nil || r.Differs(seen) {
			return r, err
		}
		select {
		case <-news:
		case <-ctx.Done():
			return r, ctx.Err()
		}
	}
}

func (w *fakeCluster) Wake(ctx context.Context, id types.SandboxID) (types.Route, error) {
	w.wakes.Add(1)
	if w.onWake == nil {
		return types.Route{}, errdefs.Conflictf("sandbox %s is paused", id)
	}
	return w.onWake(ctx, id)
}

func (w *fakeCluster) DialGuest(ctx context.Context, _ types.NodeID, id types.SandboxID, port uint16) (net.Conn, error) {
	w.dials.Add(1)
	w.mu.Lock()
	addr, ok := w.addrs[fmt.Sprintf("%s:%d", id, port)]
	err, onDial := w.dialErr, w.onDial
	w.mu.Unlock()
	if onDial != nil {
		onDial()
	}
	if err != nil {
		return nil, err
	}
	if !ok {
		return nil, fmt.Errorf("port %d of sandbox %s: %w: %w", port, id, errdefs.ErrUnavailable, syscall.ECONNREFUSED)
	}
	var d net.Dialer
	conn, err := d.DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, fmt.Errorf("dial: %w", err)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.conns[id] = append(w.conns[id], conn)
	return conn, nil
}

func (w *fakeCluster) SandboxBySignature(_ context.Context, s types.SignedURL) (types.SandboxID, types.Holder, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	of := s.Of
	s.Of = ""
	id, ok := w.signed[s]
	if !ok || of != "" && of != id {
		return "", "", errdefs.NotFoundf("no sandbox made signature %q", s.Signature)
	}
	return id, w.signer, nil
}

func (w *fakeCluster) Revoked(_ context.Context, holders []types.Holder) ([]types.Holder, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.holdersErr != nil {
		return nil, w.holdersErr
	}
	return slices.DeleteFunc(slices.Clone(holders), func(h types.Holder) bool { return h != w.revoked }), nil
}

func (w *fakeCluster) Listed(h types.Holder) (bool, time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return h != w.unlisted, w.listedAt
}

func (w *fakeCluster) set(id types.SandboxID, r types.Route) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.putLocked(id, r)
}

func (w *fakeCluster) putLocked(id types.SandboxID, r types.Route) {
	r.ID = id
	w.routes[id] = r
	close(w.routeChanged)
	w.routeChanged = make(chan struct{})
}

// listen serves handler on a port of a sandbox.
func (w *fakeCluster) listen(tb testing.TB, id types.SandboxID, port uint16, handler http.Handler) *httptest.Server {
	tb.Helper()
	return w.listenWith(tb, id, port, handler, nil)
}

// listenWith is like listen, but also reports connection state changes.
func (w *fakeCluster) listenWith(tb testing.TB, id types.SandboxID, port uint16, handler http.Handler, state func(net.Conn, http.ConnState)) *httptest.Server {
	tb.Helper()
	srv := httptest.NewUnstartedServer(handler)
	if state != nil {
		srv.Config.ConnState = state
	}
	srv.Start()
	tb.Cleanup(srv.Close)
	w.point(id, port, srv.Listener.Addr().String())
	return srv
}

func (w *fakeCluster) point(id types.SandboxID, port uint16, addr string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.addrs[fmt.Sprintf("%s:%d", id, port)] = addr
}

// end updates a sandbox's route and closes its connections, as its node would.
func (w *fakeCluster) end(id types.SandboxID, state types.SandboxState, reason string) {
	w.endWith(id, types.Route{State: state, Cause: types.LegacyCause(state, reason), Reason: reason})
}

func (w *fakeCluster) endWith(id types.SandboxID, route types.Route) {
	w.mu.Lock()
	conns := w.conns[id]
	w.putLocked(id, route)
	w.mu.Unlock()
	for _, c := range conns {
		_ = c.Close()
	}
}

// rig is a running proxy.
type rig struct {
	*fakeCluster
	proxy   *Proxy
	addr    string
	metrics *prometheus.Registry
	stop    func() error
}

func newRig(tb testing.TB, change func(*Config)) *rig {
	tb.Helper()
	w := newFakeCluster()
	w.set(testID, types.Route{State: types.StateRunning, Generation: 1})
	r := &rig{fakeCluster: w, metrics: prometheus.NewRegistry()}
	cfg := Config{HTTP1: dataPath, Logger: slog.New(slog.NewTextHandler(tb.Output(), &slog.HandlerOptions{Level: slog.LevelDebug})), Router: w, Dialer: w, Signatures: w, Registerer: r.metrics, DrainTimeout: 50 * time.Millisecond}
	if change != nil {
		change(&cfg)
	}
	var err error
	if r.proxy, err = New(cfg); err != nil {
		tb.Fatal(err)
	}
	r.proxy.forwarder.holders.every = time.Millisecond
	ln := listen(tb)
	r.addr = ln.Addr().String()
	ctx, cancel := context.WithCancel(tb.Context())
	done := make(chan error, 1)
	go func() { done <- r.proxy.Serve(ctx, ln, ServeOptions{}) }()
	r.stop = sync.OnceValue(func() error {
		cancel()
		return <-done
	})
	tb.Cleanup(func() {
		if err := r.stop(); err != nil {
			tb.Errorf("Run: %v", err)
		}
	})
	return r
}

func listen(tb testing.TB) net.Listener {
	tb.Helper()
	ln, err := (&net.ListenConfig{}).Listen(tb.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		tb.Fatal(err)
	}
	return ln
}

// client returns a new HTTP client that does not follow redirects.
func client(tb testing.TB) *http.Client {
	tb.Helper()
	tr := &http.Transport{DisableCompression: true}
	tb.Cleanup(tr.CloseIdleConnections)
	return &http.Client{Transport: tr, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
}

// request builds a request to the proxy; header holds pairs, of which Host is special.
func (r *rig) request(tb testing.TB, method, path string, body io.Reader, header ...string) *http.Request {
	tb.Helper()
	req, err := http.NewRequestWithContext(tb.Context(), method, "http://"+r.addr+path, body)
	if err != nil {
		tb.Fatal(err)
	}
	for i := 0; i < len(header); i += 2 {
		if header[i] == "Host" {
			req.Host = header[i+1]
		} else {
			req.Header.Add(header[i], header[i+1])
		}
	}
	return req
}

// reply is a response whose body has been read.
type reply struct {
	StatusCode      int
	Header, Trailer http.Header
	Proto           string
}

func do(tb testing.TB, c *http.Client, req *http.Request) (reply, string) {
	tb.Helper()
	res, err := c.Do(req)
	if err != nil {
		tb.Fatal(err)
	}
	defer func() { _ = res.Body.Close() }()
	body, err := io.ReadAll(res.Body)
	if err != nil {
		tb.Fatal(err)
	}
	return reply{res.StatusCode, res.Header, res.Trailer, res.Proto}, string(body)
}

// get sends a GET and returns the response and its body.
func (r *rig) get(tb testing.TB, path string, header ...string) (reply, string) {
	tb.Helper()
	return do(tb, client(tb), r.request(tb, http.MethodGet, path, nil, header...))
}

// toGuest returns the headers that route to a port of the test sandbox.
func toGuest(port string) []string {
	return []string{headerSandboxID, string(testID), headerSandboxPort, port}
}

func failureOf(tb testing.TB, body string) wireFailure {
	tb.Helper()
	var f wireFailure
	if err := json.Unmarshal([]byte(body), &f); err != nil {
		tb.Fatalf("body %q: %v", body, err)
	}
	return f
}
