package routetable_test

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"path"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"connectrpc.com/connect"
	"go.uber.org/goleak"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/polltest"
	"github.com/cloister-dev/cloister/internal/proxy/routetable"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	proxyv1 "github.com/cloister-dev/cloister/internal/rpc/gen/proxy/v1"
	"github.com/cloister-dev/cloister/internal/rpc/gen/proxy/v1/proxyv1connect"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const running = agentv1.State_STATE_RUNNING

// server is a fake route service that the test controls.
type server struct {
	proxyv1connect.UnimplementedRouteServiceHandler

	// asked receives each Watch request. streams supplies each Watch with a channel of responses; closing it ends the stream.
	asked   chan *proxyv1.WatchRequest
	streams chan (chan *proxyv1.WatchResponse)

	mu      sync.Mutex
	known   map[string]*proxyv1.Route
	err     error
	lookups atomic.Int64
	block   chan struct{} // lookups wait for it to be closed
	link    *flakyLink
	reports []*proxyv1.ReportRequest
	ack     func(*proxyv1.ReportRequest) (int64, error)
}

func (s *server) Watch(ctx context.Context, req *proxyv1.WatchRequest, stream *connect.ServerStream[proxyv1.WatchResponse]) error {
	select {
	case s.asked <- req:
	case <-ctx.Done():
		return ctx.Err()
	}
	var messages chan *proxyv1.WatchResponse
	select {
	case messages = <-s.streams:
	case <-ctx.Done():
		return ctx.Err()
	}
	for {
		select {
		case msg, more := <-messages:
			if !more {
				return connect.NewError(connect.CodeUnavailable, errors.New("the server stops"))
			}
			if err := stream.Send(msg); err != nil {
				return err
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (s *server) Lookup(_ context.Context, req *proxyv1.LookupRequest) (*proxyv1.LookupResponse, error) {
	s.lookups.Add(1)
	if s.block != nil {
		<-s.block
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.err != nil {
		return nil, s.err
	}
	r := s.known[req.GetId()]
	if r == nil {
		return nil, connect.NewError(connect.CodeNotFound, errors.New("no such sandbox"))
	}
	return &proxyv1.LookupResponse{Route: r, Node: &proxyv1.Node{Id: r.GetNodeId(), Address: "10.0.0.9:3004"}}, nil
}

func (s *server) Wake(_ context.Context, req *proxyv1.WakeRequest) (*proxyv1.WakeResponse, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.err != nil {
		return nil, s.err
	}
	return &proxyv1.WakeResponse{Route: &proxyv1.Route{Id: req.GetId(), State: running, Generation: 9}}, nil
}

func (s *server) CheckHolders(_ context.Context, req *proxyv1.CheckHoldersRequest) (*proxyv1.CheckHoldersResponse, error) {
	return &proxyv1.CheckHoldersResponse{Revoked: req.GetHolders()[1:]}, nil
}

func (s *server) Sign(_ context.Context, req *proxyv1.SignRequest) (*proxyv1.SignResponse, error) {
	if req.GetPath() != "/f" || req.GetOperation() != "read" || req.GetUser() != "u" || req.GetSignature() != "v1_x" || req.GetExpiration() != "7" {
		return nil, connect.NewError(connect.CodeNotFound, errors.New("nobody signed that"))
	}
	return &proxyv1.SignResponse{Id: "i1"}, nil
}

func (s *server) Report(_ context.Context, req *proxyv1.ReportRequest) (*proxyv1.ReportResponse, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.reports = append(s.reports, req)
	if s.ack == nil {
		return &proxyv1.ReportResponse{AcknowledgedSequence: req.GetSequence()}, nil
	}
	ack, err := s.ack(req)
	return &proxyv1.ReportResponse{AcknowledgedSequence: ack}, err
}

// flakyLink is a transport that fails calls other than those that the table sends in the background.
type flakyLink struct {
	http.RoundTripper
	broken atomic.Int64 // number of calls left to fail
}

func (l *flakyLink) RoundTrip(r *http.Request) (*http.Response, error) {
	if slices.Contains([]string{"Watch", "Report", "ListHolders"}, path.Base(r.URL.Path)) || l.broken.Add(-1) < 0 {
		return l.RoundTripper.RoundTrip(r)
	}
	return nil, errors.New("the link broke")
}

// proxy records the table's notifications.
type proxy struct {
	changed chan types.Route
	down    chan types.NodeID
	mu      sync.Mutex
	asked   []time.Time
	uses    []types.Activity
}

func (p *proxy) Changed(r types.Route)      { p.changed <- r }
func (p *proxy) NodeDown(id types.NodeID)   { p.down <- id }
func (p *proxy) set(uses ...types.Activity) { p.mu.Lock(); defer p.mu.Unlock(); p.uses = uses }
func (p *proxy) sinces() []time.Time {
	p.mu.Lock()
	defer p.mu.Unlock()
	return append([]time.Time(nil), p.asked...)
}

func (p *proxy) Activities(since time.Time) []types.Activity {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.asked = append(p.asked, since)
	return p.uses
}

// rig is a running table.
type rig struct {
	*server
	*proxy
	table *routetable.Table
	stop  func()
}

func newRig(t *testing.T, change func(*routetable.Config)) *rig {
	t.Helper()
	s := &server{asked: make(chan *proxyv1.WatchRequest, 10), streams: make(chan (chan *proxyv1.WatchResponse), 10), known: map[string]*proxyv1.Route{}}
	_, h := proxyv1connect.NewRouteServiceHandler(s)
	web := httptest.NewServer(h)
	t.Cleanup(web.Close)
	s.link = &flakyLink{RoundTripper: web.Client().Transport}
	cfg := routetable.Config{Server: proxyv1connect.NewRouteServiceClient(&http.Client{Transport: s.link}, web.URL), ReportEvery: time.Millisecond}
	if change != nil {
		change(&cfg)
	}
	table, err := routetable.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	r := &rig{server: s, proxy: &proxy{changed: make(chan types.Route, 100), down: make(chan types.NodeID, 100)}, table: table}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- table.Run(ctx, r.proxy) }()
	r.stop = sync.OnceFunc(func() {
		cancel()
		if err := <-done; err != nil {
			t.Errorf("Run: %v", err)
		}
	})
	t.Cleanup(r.stop)
	return r
}

// stream returns the response channel for the next Watch.
func (r *rig) stream() chan *proxyv1.WatchResponse {
	s := make(chan *proxyv1.WatchResponse)
	r.streams <- s
	return s
}

func route(id string, generation int64) *proxyv1.Route {
	return &proxyv1.Route{Id: id, NodeId: "aaaaaa", State: running, Generation: generation}
}

func fullSnapshot(version int64, all ...*proxyv1.Route) *proxyv1.WatchResponse {
	return &proxyv1.WatchResponse{Table: "t", Version: version, Snapshot: true, Routes: all, Nodes: []*proxyv1.Node{{Id: "aaaaaa", Address: "10.0.0.1:3004"}}}
}

func (r *rig) want(t *testing.T, id types.SandboxID, generation int64) {
	t.Helper()
	got, err := r.table.Route(t.Context(), id)
	if err != nil || got.Generation != generation {
		t.Errorf("route of %s: %+v, %v; want generation %d", id, got, err, generation)
	}
}

// TestLookup checks that concurrent misses for one sandbox cause a single lookup.
func TestLookup(t *testing.T) {
	r := newRig(t, nil)
	r.known["i5"] = &proxyv1.Route{Id: "i5", NodeId: "bbbbbb", State: running, Generation: 4}
	r.block = make(chan struct{})
	var wait sync.WaitGroup
	for range 50 {
		wait.Go(func() { r.want(t, "i5", 4) })
	}
	polltest.Until(t, "a lookup", func() bool { return r.lookups.Load() > 0 })
	close(r.block)
	wait.Wait()
	r.want(t, "i5", 4)
	if n := r.lookups.Load(); n != 1 {
		t.Errorf("got %d lookups, want 1", n)
	}
	if n, ok := r.table.Node("bbbbbb"); !ok || n.Address != "10.0.0.9:3004" {
		t.Errorf("node %+v, %t", n, ok)
	}
	if _, err := r.table.Route(t.Context(), "i6"); !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("unknown: %v", err)
	}
}

// TestLookupLimits checks that a failed or rate-limited lookup returns ErrUnavailable, not ErrNotFound.
func TestLookupLimits(t *testing.T) {
	r := newRig(t, func(c *routetable.Config) { c.LookupsPerSecond = 1 })
	r.mu().err = connect.NewError(connect.CodeUnavailable, errors.New("not connected"))
	if _, err := r.table.Route(t.Context(), "i1"); !errors.Is(err, errdefs.ErrUnavailable) {
		t.Errorf("without a server: %v", err)
	}
	if _, err := r.table.Route(t.Context(), "i2"); !errors.Is(err, errdefs.ErrUnavailable) {
		t.Errorf("too many: %v", err)
	}
	if n := r.lookups.Load(); n > 2 {
		t.Errorf("got %d lookups, want at most 2", n)
	}
}

// mu returns the server after waiting for any call that holds its lock.
func (r *rig) mu() *server {
	r.server.mu.Lock()
	defer r.server.mu.Unlock()
	return r.server
}

func TestAwait(t *testing.T) {
	r := newRig(t, nil)
	s := r.stream()
	s <- fullSnapshot(1, route("i1", 1))
	seen := <-r.changed
	type answer struct {
		route types.Route
		err   error
	}
	out := make(chan answer, 1)
	await := func(ctx context.Context, id types.SandboxID, seen types.Route) {
		got, err := r.table.Await(ctx, id, seen)
		out <- answer{got, err}
	}
	go await(t.Context(), "i1", seen)
	s <- &proxyv1.WatchResponse{Table: "t", Version: 2, Routes: []*proxyv1.Route{{Id: "i1", NodeId: "bbbbbb", State: running, Generation: 2}}}
	got := <-out
	if got.err != nil || got.route.Node != "bbbbbb" {
		t.Errorf("%+v", got)
	}
	ctx, cancel := context.WithCancel(t.Context())
	go await(ctx, "i1", got.route)
	cancel()
	if left := <-out; !errors.Is(left.err, context.Canceled) {
		t.Errorf("Await after cancel: %+v", left)
	}
	go await(t.Context(), "i1", got.route)
	s <- &proxyv1.WatchResponse{Table: "t", Version: 3, Routes: []*proxyv1.Route{{Id: "i1", Gone: true}}}
	if gone := <-out; !errors.Is(gone.err, errdefs.ErrNotFound) {
		t.Errorf("Await after delete: %+v", gone)
	}
	close(s)
}

func TestWake(t *testing.T) {
	r := newRig(t, nil)
	if got, err := r.table.Wake(t.Context(), "i1"); err != nil || got.State != types.StateRunning {
		t.Errorf("%+v, %v", got, err)
	}
	r.want(t, "i1", 9) // without waiting for the stream
	for code, kind := range map[connect.Code]error{
		connect.CodeFailedPrecondition: errdefs.ErrConflict, connect.CodeNotFound: errdefs.ErrNotFound,
		connect.CodeResourceExhausted: errdefs.ErrExhausted, connect.CodeUnavailable: errdefs.ErrUnavailable,
		connect.CodeInternal: errdefs.ErrUnavailable,
	} {
		r.mu().err = connect.NewError(code, errors.New("no"))
		if _, err := r.table.Wake(t.Context(), "i2"); !errors.Is(err, kind) {
			t.Errorf("%v gave %v, want %v", code, err, kind)
		}
	}
}

// TestCallsRetryAfterLinkFailure checks that calls are retried after a transport error, but not after an error from the server.
func TestCallsRetryAfterLinkFailure(t *testing.T) {
	r := newRig(t, nil)
	r.mu().known["i2"] = route("i2", 4)
	r.link.broken.Store(2)
	if _, err := r.table.Wake(t.Context(), "i1"); err != nil {
		t.Errorf("wake: %v", err)
	}
	r.link.broken.Store(2)
	r.want(t, "i2", 4)
	asked := r.lookups.Load()
	r.mu().err = connect.NewError(connect.CodeUnavailable, errors.New("no"))
	if _, err := r.table.Route(t.Context(), "i3"); !errors.Is(err, errdefs.ErrUnavailable) {
		t.Errorf("Route after a server error: %v, want ErrUnavailable", err)
	}
	if n := r.lookups.Load() - asked; n != 1 {
		t.Errorf("got %d lookups, want 1", n)
	}
}

func TestSignature(t *testing.T) {
	r := newRig(t, nil)
	s := types.SignedURL{Path: "/f", Operation: "read", User: "u", Signature: "v1_x", Expiration: "7"}
	if got, err := r.table.Revoked(t.Context(), []types.Holder{"a", "b"}); len(got) != 1 || got[0] != "b" || err != nil {
		t.Errorf("revoked holders: %v, %v", got, err)
	}
	if id, _, err := r.table.SandboxBySignature(t.Context(), s); id != "i1" || err != nil {
		t.Errorf("%s, %v", id, err)
	}
	s.Path = "/g"
	if _, _, err := r.table.SandboxBySignature(t.Context(), s); !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("%v", err)
	}
}
