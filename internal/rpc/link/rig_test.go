package link_test

import (
	"context"
	"io"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"testing"
	"time"

	"connectrpc.com/connect"
	"go.uber.org/goleak"

	"github.com/cloister-dev/cloister/internal/core/auth"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/polltest"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1/agentv1connect"
	"github.com/cloister-dev/cloister/internal/rpc/link"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// Members of every rig.
var (
	server = types.Member{Role: types.RoleServer, ID: "server"}
	nodeA  = types.Member{Role: types.RoleNode, ID: "nodeaa"}
	nodeB  = types.Member{Role: types.RoleNode, ID: "nodebb"}
	proxyP = types.Member{Role: types.RoleProxy, ID: "proxyp"}
)

const testSandboxID = types.SandboxID("ibox")

// rig is a cluster CA, one hub, and the members that a test adds.
type rig struct {
	tb        testing.TB
	authority *auth.MemberCA
	hub       *link.Hub
	addr      string
	// up and down receive the hub's link events.
	up, down chan link.Peer
	stop     func()
	origins  sync.Map // of link.Origin by member
}

func (r *rig) Origin(_ context.Context, m types.Member) link.Origin {
	stored, _ := r.origins.Load(m)
	o, _ := stored.(link.Origin)
	return o
}

func (r *rig) SetOrigin(_ context.Context, m types.Member, o link.Origin) { r.origins.Store(m, o) }

// caller is a node service whose Get identifies the caller.
type caller struct {
	agentv1connect.UnimplementedAgentServiceHandler

	name string
}

// Get returns an ID that consists of this side's name and the caller's.
func (c *caller) Get(ctx context.Context, req *agentv1.GetRequest) (*agentv1.GetResponse, error) {
	if req.GetId() == "missing" {
		return nil, connect.NewError(connect.CodeNotFound, errdefs.NotFoundf("no sandbox missing"))
	}
	from, _ := link.MemberFrom(ctx)
	return &agentv1.GetResponse{Sandbox: &agentv1.Sandbox{Id: c.name + " for " + from.String()}}, nil
}

func rpcOf(name string) http.Handler {
	mux := http.NewServeMux()
	mux.Handle(agentv1connect.NewAgentServiceHandler(&caller{name: name}))
	return mux
}

// get calls Get over a client.
func get(ctx context.Context, c *http.Client, id string) (string, error) {
	resp, err := agentv1connect.NewAgentServiceClient(c, link.BaseURL).Get(ctx, &agentv1.GetRequest{Id: id})
	return resp.GetSandbox().GetId(), err
}

func logger() *slog.Logger { return slog.New(slog.DiscardHandler) }

func newRig(tb testing.TB) *rig {
	tb.Helper()
	authority, err := auth.NewMemberCA("testing")
	if err != nil {
		tb.Fatal(err)
	}
	r := &rig{tb: tb, authority: authority, up: make(chan link.Peer, 100), down: make(chan link.Peer, 100)}
	own := r.identity(server)
	r.hub = link.NewHub(link.HubConfig{
		Self: server, TLS: own.ServerTLS(), ClientTLS: own.ClientTLS, JoinTLS: own.JoinTLS(),
		Join:     http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "joined") }),
		Identify: auth.MemberOf, RPC: rpcOf("server"), Logger: logger(), Origins: r,
		OnUp: func(p link.Peer) { r.up <- p }, OnDown: func(p link.Peer) { r.down <- p },
	})
	r.serve("127.0.0.1:0")
	tb.Cleanup(func() { r.stop() })
	return r
}

// serve runs the hub until stop.
func (r *rig) serve(addr string) {
	ln := listen(r.tb, addr)
	r.addr = ln.Addr().String()
	r.stop = run(r.tb, func(ctx context.Context) error { return r.hub.Serve(ctx, ln) })
}

func listen(tb testing.TB, addr string) net.Listener {
	tb.Helper()
	ln, err := (&net.ListenConfig{}).Listen(context.Background(), "tcp", addr)
	if err != nil {
		tb.Fatal(err)
	}
	return ln
}

// run runs f until the returned function is called, or the test ends.
func run(tb testing.TB, f func(context.Context) error) func() {
	tb.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() {
		if err := f(ctx); err != nil {
			tb.Errorf("run: %v", err)
		}
	})
	stop := func() { cancel(); running.Wait() }
	tb.Cleanup(stop)
	return stop
}

func (r *rig) identity(m types.Member) *auth.Identity {
	r.tb.Helper()
	i, err := r.authority.Issue(m, time.Hour, nil)
	if err != nil {
		r.tb.Fatal(err)
	}
	return i
}

// unlinked returns a member's link without starting it.
func (r *rig) unlinked(m types.Member, h link.Handlers) *link.Link {
	return link.New(link.Config{
		Self: m, Servers: func() []string { return []string{r.addr} }, TLS: r.identity(m).ClientTLS, Handlers: h, Logger: logger(),
	})
}

// link connects a member, including its bulk connection, and returns the link and a stop function.
func (r *rig) link(m types.Member, h link.Handlers) (*link.Link, func()) {
	r.tb.Helper()
	l := r.unlinked(m, h)
	stop := run(r.tb, l.Run)
	r.wait("link of "+m.String(), func() bool { return link.Ready(l) && link.HubReady(r.hub, m) })
	return l, stop
}

// wait blocks until ok.
func (r *rig) wait(what string, ok func() bool) {
	r.tb.Helper()
	polltest.Until(r.tb, what, ok)
}

// newDialer returns a member's NodeDialer.
func (r *rig) newDialer(m types.Member, via link.Opener) *link.NodeDialer {
	return link.NewNodeDialer(link.NodeDialerConfig{TLS: r.identity(m).ClientTLS, Via: via})
}

// direct runs a node's listener and returns its endpoint.
func (r *rig) direct(m types.Member, h link.Handlers) link.Endpoint {
	r.tb.Helper()
	ln := listen(r.tb, "127.0.0.1:0")
	l := link.NewListener(link.ListenerConfig{
		Node: types.NodeID(m.ID), TLS: r.identity(m).ServerTLS(), Identify: auth.MemberOf, Handlers: h, Logger: logger(),
	})
	run(r.tb, func(ctx context.Context) error { return l.Serve(ctx, ln) })
	return link.Endpoint{Node: types.NodeID(m.ID), Address: ln.Addr().String()}
}

// tcpGuest runs a TCP server as a fake sandbox and returns node handlers that dial it.
func tcpGuest(tb testing.TB, serve func(*net.TCPConn)) link.Handlers {
	tb.Helper()
	ln := listen(tb, "127.0.0.1:0")
	var serving sync.WaitGroup
	serving.Go(func() {
		for {
			c, err := ln.Accept()
			if err != nil {
				return
			}
			serving.Go(func() {
				defer func() { _ = c.Close() }()
				serve(c.(*net.TCPConn)) //nolint:errcheck,forcetypeassert // a TCP listener's
			})
		}
	})
	tb.Cleanup(func() { _ = ln.Close(); serving.Wait() })
	return link.Handlers{Guest: func(ctx context.Context, _ types.Member, _ types.SandboxID, _ uint16) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "tcp", ln.Addr().String())
	}}
}

func echo(c *net.TCPConn) {
	_, _ = io.Copy(c, c)
}
