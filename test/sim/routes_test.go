package sim

import (
	"context"
	"net"
	"net/http/httptest"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/proxy/routetable"
	"github.com/cloister-dev/cloister/internal/rpc/gen/proxy/v1/proxyv1connect"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// idle is a proxy without traffic.
type idle struct{ told atomic.Int64 }

func (p *idle) Changed(types.Route)                 { p.told.Add(1) }
func (*idle) NodeDown(types.NodeID)                 {}
func (*idle) Activities(time.Time) []types.Activity { return nil }
func (*idle) Open() (connections, requests int)     { return 0, 0 }

// counted counts the bytes that a server writes.
type counted struct {
	net.Listener
	written *atomic.Int64
}

func (l counted) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return countedConn{c, l.written}, nil
}

type countedConn struct {
	net.Conn
	written *atomic.Int64
}

func (c countedConn) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p)
	c.written.Add(int64(n))
	return n, err
}

// joinProxies connects proxies concurrently and waits until each has the whole route table. It returns the bytes that the server sent.
func joinProxies(tb testing.TB, c *server.Server, proxies, boxes int) (bytes int64) {
	tb.Helper()
	_, h := proxyv1connect.NewRouteServiceHandler(c.Routing.RouteService(func(context.Context) (types.Member, bool) {
		return types.Member{Role: types.RoleProxy, ID: "pppppp"}, true
	}, c.Sandboxes.Wake), wire.WithCodes())
	var written atomic.Int64
	srv := httptest.NewUnstartedServer(h)
	srv.Listener = counted{srv.Listener, &written}
	srv.Start()
	defer srv.Close()
	ctx, cancel := context.WithCancel(tb.Context())
	var running, synced sync.WaitGroup
	for range proxies {
		table, err := routetable.New(routetable.Config{
			Server: proxyv1connect.NewRouteServiceClient(srv.Client(), srv.URL), ReportEvery: time.Hour,
		})
		if err != nil {
			tb.Fatal(err)
		}
		p := &idle{}
		running.Go(func() { _ = table.Run(ctx, p) })
		synced.Go(func() {
			for (!table.Ready() || p.told.Load() < int64(boxes)) && ctx.Err() == nil {
				<-time.After(time.Millisecond)
			}
		})
	}
	synced.Wait()
	cancel()
	running.Wait()
	return written.Load()
}

// BenchmarkProxiesJoin connects 100 proxies concurrently to a server with 10,000 sandboxes. The server builds the route table once, so only
// the bytes sent grow with proxies times sandboxes.
func BenchmarkProxiesJoin(b *testing.B) {
	const proxies, boxes = 100, 10_000
	c := servertest.NewCluster(b, nil)
	for range boxes {
		if _, err := c.Sandboxes.Create(b.Context(), sandboxes.CreateRequest{Timeout: time.Hour}); err != nil {
			b.Fatal(err)
		}
	}
	var bytes int64
	for b.Loop() {
		bytes += joinProxies(b, c.Server, proxies, boxes)
	}
	b.ReportMetric(float64(bytes)/float64(b.N)/proxies, "bytes/proxy")
}

// BenchmarkRouteChange shows that a route change costs the same with 100 watchers as with none.
func BenchmarkRouteChange(b *testing.B) {
	for _, followers := range []int{0, 100} {
		b.Run(strconv.Itoa(followers), func(b *testing.B) {
			c := servertest.NewCluster(b, nil)
			box, err := c.Sandboxes.Create(b.Context(), sandboxes.CreateRequest{Timeout: time.Hour})
			if err != nil {
				b.Fatal(err)
			}
			ctx, cancel := context.WithCancel(b.Context())
			var running sync.WaitGroup
			for range followers {
				running.Go(func() { _ = c.Routing.RunProxy(ctx, &idle{}) })
			}
			for b.Loop() {
				if _, err := c.Sandboxes.SetTimeout(b.Context(), box.ID, time.Hour); err != nil {
					b.Fatal(err)
				}
			}
			cancel()
			running.Wait()
		})
	}
}

func TestProxiesJoin(t *testing.T) {
	const proxies, boxes = 20, 2500
	c := servertest.NewCluster(t, nil)
	for range boxes {
		if _, err := c.Sandboxes.Create(t.Context(), sandboxes.CreateRequest{Timeout: time.Hour}); err != nil {
			t.Fatal(err)
		}
	}
	if sent := joinProxies(t, c.Server, proxies, boxes); sent > proxies*boxes*100 {
		t.Errorf("%d bytes for each route of a proxy, want fewer than 100", sent/proxies/boxes)
	}
}

// The server coalesces route changes, so a resume usually returns before the proxy has it.
func TestSyncedProxySeesEveryResume(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	_, h := proxyv1connect.NewRouteServiceHandler(c.Routing.RouteService(servertest.ProxyCaller, c.Sandboxes.Wake), wire.WithCodes())
	srv := httptest.NewServer(h)
	defer srv.Close()
	table, err := routetable.New(routetable.Config{Server: proxyv1connect.NewRouteServiceClient(srv.Client(), srv.URL)})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	running.Go(func() { _ = table.Run(ctx, &idle{}) })

	id := servertest.MustCreate(t, c, sandboxes.CreateRequest{Timeout: time.Hour}).ID
	expect := func(want types.SandboxState, err error) {
		t.Helper()
		table.Sync(ctx)
		if route, routeErr := table.Route(ctx, id); err != nil || routeErr != nil || route.State != want {
			t.Fatalf("the route is %s, want %s: %v, %v", route.State, want, err, routeErr)
		}
	}
	for range 20 {
		_, err := c.Sandboxes.Pause(ctx, id, types.CheckpointMemory)
		expect(types.StatePaused, err)
		_, _, err = c.Sandboxes.Connect(ctx, id, sandboxes.ConnectRequest{Timeout: time.Hour})
		expect(types.StateRunning, err)
	}
}
