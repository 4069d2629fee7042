package routing_test

import (
	"context"
	"errors"
	"net/http/httptest"
	"slices"
	"sync"
	"testing"
	"time"

	"connectrpc.com/connect"
	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	proxyv1 "github.com/cloister-dev/cloister/internal/rpc/gen/proxy/v1"
	"github.com/cloister-dev/cloister/internal/rpc/gen/proxy/v1/proxyv1connect"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/routing"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// routeClient returns a client of a server's route service.
func routeClient(t *testing.T, c *server.Server, caller func(context.Context) (types.Member, bool)) proxyv1connect.RouteServiceClient {
	t.Helper()
	_, h := proxyv1connect.NewRouteServiceHandler(c.Routing.RouteService(caller, c.Sandboxes.Wake), wire.WithCodes())
	srv := httptest.NewServer(h)
	t.Cleanup(srv.Close)
	return proxyv1connect.NewRouteServiceClient(srv.Client(), srv.URL)
}

// watch streams the routes from a version until the test ends.
func watch(t *testing.T, client proxyv1connect.RouteServiceClient, table string, version int64) *connect.ServerStreamForClient[proxyv1.WatchResponse] {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	stream, err := client.Watch(ctx, &proxyv1.WatchRequest{Tokens: true, Table: table, Version: version})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { cancel(); _ = stream.Close() })
	return stream
}

func receive(t *testing.T, s *connect.ServerStreamForClient[proxyv1.WatchResponse]) *proxyv1.WatchResponse {
	t.Helper()
	if !s.Receive() {
		t.Fatal(s.Err())
	}
	return s.Msg()
}

// until receives messages until one names the sandbox, and returns its route.
func until(t *testing.T, s *connect.ServerStreamForClient[proxyv1.WatchResponse], id types.SandboxID, wanted func(*proxyv1.Route) bool) *proxyv1.Route {
	t.Helper()
	for {
		for _, r := range receive(t, s).GetRoutes() {
			if r.GetId() == string(id) && wanted(r) {
				return r
			}
		}
	}
}

func stateIs(state types.SandboxState) func(*proxyv1.Route) bool {
	return func(r *proxyv1.Route) bool { return r.GetState().String() == "STATE_"+upper(string(state)) }
}

func TestWatchRoutes(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	box := servertest.MustCreate(t, c, sandboxes.CreateRequest{Timeout: time.Minute, Secure: true, AutoPause: true, AutoResume: true})
	client := routeClient(t, c.Server, servertest.ProxyCaller)
	s := watch(t, client, "", 0)
	first := receive(t, s)
	if !first.GetSnapshot() || first.GetVersion() == 0 || len(first.GetRoutes()) != 1 || len(first.GetNodes()) != 1 {
		t.Fatalf("first message %v", first)
	}
	want := types.Route{ID: box.ID, Node: "aaaaaa", State: types.StateRunning, Generation: 1, Secure: true, AutoResume: true}
	if diff := cmp.Diff(want, routeOf(first.GetRoutes()[0])); diff != "" {
		t.Error(diff)
	}
	if n := first.GetNodes()[0]; n.GetId() != "aaaaaa" || n.GetDown() {
		t.Errorf("node %v", n)
	}
	table, version := first.GetTable(), first.GetVersion()
	servertest.MustPause(t, c, box.ID)
	until(t, s, box.ID, stateIs(types.StatePaused))

	// A proxy that reconnects with a version gets only the changes since then.
	delta := receive(t, watch(t, client, table, version))
	if delta.GetSnapshot() || len(delta.GetRoutes()) != 1 || !stateIs(types.StatePaused)(delta.GetRoutes()[0]) || delta.GetVersion() <= version {
		t.Errorf("delta %v", delta)
	}
	if again := receive(t, watch(t, client, table, delta.GetVersion())); again.GetSnapshot() || len(again.GetRoutes()) != 0 {
		t.Errorf("watch from the latest version is not empty: %v", again)
	}
	if other := receive(t, watch(t, client, "another", version)); !other.GetSnapshot() {
		t.Errorf("version from another server instance returned a delta: %v", other)
	}
	if err := c.Sandboxes.Kill(t.Context(), box.ID); err != nil {
		t.Fatal(err)
	}
	until(t, s, box.ID, stateIs(types.StateDeleted))
}

// TestWatchReportsEvictions checks that followers are notified of evicted sandboxes.
func TestWatchReportsEvictions(t *testing.T) {
	c := servertest.NewCluster(t, func(cfg *server.Config) { cfg.Limits.EndedMax = 1 })
	s := watch(t, routeClient(t, c.Server, servertest.ProxyCaller), "", 0)
	receive(t, s)
	first, second := servertest.MustCreate(t, c, servertest.MinuteRequest()), servertest.MustCreate(t, c, servertest.MinuteRequest())
	for _, id := range []types.SandboxID{first.ID, second.ID} {
		if err := c.Sandboxes.Kill(t.Context(), id); err != nil {
			t.Fatal(err)
		}
	}
	until(t, s, first.ID, func(r *proxyv1.Route) bool { return r.GetGone() })
}

// TestWatchParts checks that a large table is sent in parts, and that repeated changes are coalesced.
func TestWatchParts(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	const n = 2500
	for range n {
		servertest.MustCreate(t, c, servertest.MinuteRequest())
	}
	client := routeClient(t, c.Server, servertest.ProxyCaller)
	s := watch(t, client, "", 0)
	ids, table, version := map[string]bool{}, "", int64(0)
	for parts := 1; version == 0; parts++ {
		msg := receive(t, s)
		if len(msg.GetRoutes()) > 1000 || !msg.GetSnapshot() {
			t.Fatalf("part %d has %d routes", parts, len(msg.GetRoutes()))
		}
		for _, r := range msg.GetRoutes() {
			ids[r.GetId()] = true
		}
		table, version = msg.GetTable(), msg.GetVersion()
	}
	if len(ids) != n {
		t.Errorf("%d routes, want %d", len(ids), n)
	}
	box := servertest.MustCreate(t, c, servertest.MinuteRequest())
	for i := range 2000 {
		if _, err := c.Sandboxes.SetTimeout(t.Context(), box.ID, time.Duration(i+100)*time.Second); err != nil {
			t.Fatal(err)
		}
	}
	msg := receive(t, watch(t, client, table, version))
	if len(msg.GetRoutes()) != 1 || msg.GetRoutes()[0].GetGeneration() != 2001 {
		t.Errorf("2,000 changes of one sandbox came as %d routes: %v", len(msg.GetRoutes()), msg.GetRoutes())
	}
}

// TestWatchBehind checks that a follower that is behind the retained log gets the full table.
func TestWatchBehind(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	client := routeClient(t, c.Server, servertest.ProxyCaller)
	first := receive(t, watch(t, client, "", 0))
	box := servertest.MustCreate(t, c, servertest.MinuteRequest())
	for i := range 1 << 16 {
		if _, err := c.Sandboxes.SetTimeout(t.Context(), box.ID, time.Duration(i%1000+100)*time.Second); err != nil {
			t.Fatal(err)
		}
	}
	if msg := receive(t, watch(t, client, first.GetTable(), first.GetVersion())); !msg.GetSnapshot() || len(msg.GetRoutes()) != 1 {
		t.Errorf("%v", msg)
	}
}

// TestWatchSlow checks that a follower that stops reading blocks no one else.
func TestWatchSlow(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	box := servertest.MustCreate(t, c, servertest.MinuteRequest())
	s := watch(t, routeClient(t, c.Server, servertest.ProxyCaller), "", 0) // and never read
	for i := range 10_000 {
		if _, err := c.Sandboxes.SetTimeout(t.Context(), box.ID, time.Duration(i%1000+100)*time.Second); err != nil {
			t.Fatal(err)
		}
	}
	last := until(t, s, box.ID, func(r *proxyv1.Route) bool { return r.GetGeneration() == 10_001 })
	if last.GetGone() {
		t.Error(last)
	}
}

func TestRouteCallsAreForProxies(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	callers := map[string]func(context.Context) (types.Member, bool){
		"node": func(context.Context) (types.Member, bool) {
			return types.Member{Role: types.RoleNode, ID: "aaaaaa"}, true
		},
		"unknown": func(context.Context) (types.Member, bool) { return types.Member{}, false },
	}
	for name, caller := range callers {
		client := routeClient(t, c.Server, caller)
		ctx := t.Context()
		stream, err := client.Watch(ctx, &proxyv1.WatchRequest{Tokens: true})
		if err != nil {
			t.Fatal(err)
		}
		if stream.Receive() || connect.CodeOf(stream.Err()) != connect.CodePermissionDenied {
			t.Errorf("%s: watch gave %v", name, stream.Err())
		}
		_ = stream.Close()
		_, lookup := client.Lookup(ctx, &proxyv1.LookupRequest{Tokens: true, Id: "i0"})
		_, wake := client.Wake(ctx, &proxyv1.WakeRequest{Tokens: true, Id: "i0"})
		_, sign := client.Sign(ctx, &proxyv1.SignRequest{})
		_, report := client.Report(ctx, &proxyv1.ReportRequest{})
		for call, err := range map[string]error{"lookup": lookup, "wake": wake, "sign": sign, "report": report} {
			if connect.CodeOf(err) != connect.CodePermissionDenied {
				t.Errorf("%s: %s gave %v", name, call, err)
			}
		}
	}
}

func TestLookup(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	box := servertest.MustCreate(t, c, servertest.MinuteRequest())
	client := routeClient(t, c.Server, servertest.ProxyCaller)
	got, err := client.Lookup(t.Context(), &proxyv1.LookupRequest{Tokens: true, Id: string(box.ID)})
	if err != nil || routeOf(got.GetRoute()).Node != "aaaaaa" || got.GetNode().GetId() != "aaaaaa" {
		t.Errorf("%v, %v", got, err)
	}
	for id, code := range map[string]connect.Code{"unknown": connect.CodeNotFound, "../etc": connect.CodeInvalidArgument} {
		if _, err := client.Lookup(t.Context(), &proxyv1.LookupRequest{Tokens: true, Id: id}); connect.CodeOf(err) != code {
			t.Errorf("%s gave %v, want %v", id, err, code)
		}
	}
}

// follower records its notifications.
type follower struct {
	mu    sync.Mutex
	told  []types.Route
	downs []types.NodeID
	news  chan struct{}
	uses  []types.Activity
}

func (f *follower) Changed(r types.Route) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.told = append(f.told, r)
	select {
	case f.news <- struct{}{}:
	default:
	}
}

func (f *follower) NodeDown(id types.NodeID) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.downs = append(f.downs, id)
}

func (f *follower) Activities(time.Time) []types.Activity {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.uses
}

func (*follower) Open() (connections, requests int) { return 3, 2 }

// TestRunProxy checks the notifications of the embedded proxy.
func TestRunProxy(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	ctx, cancel := context.WithCancel(t.Context())
	f := &follower{news: make(chan struct{}, 1), uses: []types.Activity{{ID: "i0", Open: 2, Last: time.Now()}}}
	done := make(chan error, 1)
	go func() { done <- c.Routing.RunProxy(ctx, f) }()
	box := servertest.MustCreate(t, c, servertest.MinuteRequest())
	for told := false; !told; {
		// A sandbox from before the watch started is not a change, but a new one is.
		if _, err := c.Sandboxes.SetTimeout(t.Context(), box.ID, time.Hour); err != nil {
			t.Fatal(err)
		}
		select {
		case <-f.news:
			told = true
		case <-time.After(time.Millisecond):
		}
	}
	if open, last, _ := c.Routing.Activity("i0"); open != 2 || last.IsZero() {
		t.Errorf("%d open, last used %v", open, last)
	}
	all, err := c.Routing.ListProxies(t.Context())
	if err != nil || len(all) != 1 || all[0].State != routing.ProxyReady || all[0].Connections != 3 || all[0].Requests != 2 {
		t.Errorf("proxies %+v, %v", all, err)
	}
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if !slices.ContainsFunc(f.told, func(r types.Route) bool { return r.ID == box.ID && r.State == types.StateRunning }) {
		t.Errorf("notifications: %v", f.told)
	}
}

// TestAwait checks that Await returns on a route change, and when the sandbox ends.
func TestAwait(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	box := servertest.MustCreate(t, c, servertest.MinuteRequest())
	type answer struct {
		route types.Route
		err   error
	}
	wait := func(seen types.Route) chan answer {
		out := make(chan answer, 1)
		go func() {
			r, err := c.Routing.Await(t.Context(), box.ID, seen)
			out <- answer{r, err}
		}()
		return out
	}
	seen := box.Route()
	out := wait(seen)
	servertest.MustPause(t, c, box.ID)
	got := <-out
	if got.err != nil || !got.route.Differs(seen) {
		t.Errorf("%+v", got)
	}
	now, err := c.Routing.Route(t.Context(), box.ID)
	if err != nil {
		t.Fatal(err)
	}
	out = wait(now)
	if err := c.Sandboxes.Kill(t.Context(), box.ID); err != nil {
		t.Fatal(err)
	}
	if got := <-out; got.err != nil || got.route.State != types.StateDeleted {
		t.Errorf("%+v", got)
	}
	if _, err := c.Routing.Await(t.Context(), "unknown", types.Route{}); !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("unknown sandbox: %v, want ErrNotFound", err)
	}
}

// TestWatchAfterRestart checks that a node that has not reported since a restart is sent as unheard, and not as down, until its heartbeat
// timeout.
func TestWatchAfterRestart(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	box := servertest.MustCreate(t, c, servertest.MinuteRequest())
	c.Restart(t, func(cfg *server.Config) {
		cfg.Limits.SuspectAfter, cfg.Limits.DownAfter = time.Millisecond, 2*time.Millisecond
	})
	client := routeClient(t, c.Server, servertest.ProxyCaller)
	first := receive(t, watch(t, client, "", 0))
	if n := first.GetNodes(); len(n) != 1 || !n[0].GetUnheard() || n[0].GetDown() || len(first.GetRoutes()) != 0 {
		t.Fatalf("after the start: %v", first)
	}
	stream := watch(t, client, first.GetTable(), first.GetVersion())
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- c.Run(ctx) }()
	named := false
	told := func(is func(*proxyv1.Node) bool) *proxyv1.WatchResponse {
		t.Helper()
		msg := receive(t, stream)
		for !slices.ContainsFunc(msg.GetNodes(), is) {
			if slices.ContainsFunc(msg.GetRoutes(), func(r *proxyv1.Route) bool { return r.GetId() == string(box.ID) }) {
				named = true
			}
			msg = receive(t, stream)
		}
		return msg
	}
	told(func(n *proxyv1.Node) bool { return n.GetDown() && n.GetUnheard() })
	cancel()
	<-done
	c.Join(t, c.Node)
	last := told(func(n *proxyv1.Node) bool { return !n.GetUnheard() })
	named = named || slices.ContainsFunc(last.GetRoutes(), func(r *proxyv1.Route) bool { return r.GetId() == string(box.ID) })
	if !named {
		t.Error("node was marked as reported before its sandbox's route was sent")
	}
}

// TestRoutesOfClosedPorts checks the route of a sandbox with closed ports and its own agent token. Current proxies get enough to verify its
// tokens, and older ones get a route that takes no requests.
func TestRoutesOfClosedPorts(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	req := servertest.AutoResumeRequest()
	req.Secure, req.Ports = true, types.Ports{Closed: true, Host: "localhost", HTTPS: "8443"}
	box := servertest.MustCreate(t, c, req)
	servertest.MustCreate(t, c, servertest.MinuteRequest())
	client := routeClient(t, c.Server, servertest.ProxyCaller)
	stream, err := client.Watch(t.Context(), &proxyv1.WatchRequest{Tokens: true, Ports: true})
	if err != nil {
		t.Fatal(err)
	}
	found, err := client.Lookup(t.Context(), &proxyv1.LookupRequest{Tokens: true, Id: string(box.ID), Ports: true})
	if err != nil {
		t.Fatal(err)
	}
	for _, r := range append(receive(t, stream).GetRoutes(), found.GetRoute()) {
		closed := r.GetId() == string(box.ID)
		if !stateIs(types.StateRunning)(r) || closed != r.GetPorts().GetClosed() {
			t.Errorf("the proxy received route %v", r)
		}
		if token := r.GetAgentToken(); closed && token == "" {
			t.Errorf("the proxy received agent token %q", token)
		}
	}
	if sum := types.TokenSum(found.GetRoute().GetTrafficSum()); !sum.Matches(c.Routing.TrafficToken(box)) {
		t.Error("route's traffic hash does not match the traffic token")
	}
	if sum := types.TokenSum(found.GetRoute().GetAccessSum()); sum == "" || !sum.Matches(c.Routing.AccessToken(box)) {
		t.Error("route's access hash does not match the access token")
	}
	_ = stream.Close()
}
