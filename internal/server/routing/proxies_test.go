package routing_test

import (
	"context"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cloister-dev/cloister/internal/core/types"
	proxyv1 "github.com/cloister-dev/cloister/internal/rpc/gen/proxy/v1"
	"github.com/cloister-dev/cloister/internal/rpc/gen/proxy/v1/proxyv1connect"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/routing"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// newestTable returns the first message of a route watch, and closes the connection.
func newestTable(t *testing.T, c *server.Server) *proxyv1.WatchResponse {
	t.Helper()
	_, h := proxyv1connect.NewRouteServiceHandler(c.Routing.RouteService(servertest.ProxyCaller, c.Sandboxes.Wake), wire.WithCodes())
	srv := httptest.NewServer(h)
	defer srv.Close()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	stream, err := proxyv1connect.NewRouteServiceClient(srv.Client(), srv.URL).Watch(ctx, &proxyv1.WatchRequest{Tokens: true})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { cancel(); _ = stream.Close() }()
	return receive(t, stream)
}

func onlyProxy(t *testing.T, c *server.Server) routing.Proxy {
	t.Helper()
	all, err := c.Routing.ListProxies(t.Context())
	if err != nil || len(all) > 1 {
		t.Fatalf("%+v, %v", all, err)
	}
	if len(all) == 0 {
		return routing.Proxy{}
	}
	return all[0]
}

// TestProxies follows one proxy from startup to shutdown.
func TestProxies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := servertest.NewCluster(t, servertest.WithLeases)
		c := cluster.Server
		stop := servertest.RunServer(t, c)
		started, sequence := time.Now(), int64(0)
		tell := func(change func(*proxyv1.ReportRequest)) {
			t.Helper()
			sequence++
			req := &proxyv1.ReportRequest{Sequence: sequence, Full: sequence == 1, Proxy: &proxyv1.Proxy{
				Rights: int32(types.CurrentLevel), Version: "v2", Address: "http://edge", StartedAt: timestamppb.New(started), Connections: 3, Requests: 2,
			}}
			change(req)
			if _, err := c.Routing.RouteService(servertest.ProxyCaller, c.Sandboxes.Wake).Report(t.Context(), req); err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
		}
		state := func(when, want string) routing.Proxy {
			t.Helper()
			p := onlyProxy(t, c)
			if p.State != want {
				t.Errorf("%s: %+v; want %q", when, p, want)
			}
			return p
		}
		state("before it comes", "")
		tell(func(*proxyv1.ReportRequest) {})
		state("without the routing table", routing.ProxyStarting)
		table := newestTable(t, c)
		tell(func(r *proxyv1.ReportRequest) {
			r.Proxy.Table, r.Proxy.TableVersion = table.GetTable(), table.GetVersion()
		})
		want := routing.Proxy{
			ID: "pppppp", Version: "v2", Address: "http://edge", State: routing.ProxyReady, Since: started.UTC(), HeardAt: time.Now(),
			Connections: 3, Requests: 2,
		}
		if diff := cmp.Diff(want, onlyProxy(t, c)); diff != "" {
			t.Error(diff)
		}
		servertest.MustCreate(t, cluster, servertest.MinuteRequest())
		if p := state("after a change", routing.ProxyReady); p.Behind < 1 {
			t.Errorf("Behind = %d; want at least 1", p.Behind)
		}
		servertest.Sleep(20 * time.Second)
		state("without reports", routing.ProxySilent)
		tell(func(r *proxyv1.ReportRequest) { r.Full = true })
		stop() // the record stays for the next server
		cluster.Restart(t, servertest.WithLeases)
		c = cluster.Server
		stop = servertest.RunServer(t, c)
		state("after the server started again", routing.ProxySilent)
		tell(func(r *proxyv1.ReportRequest) {
			r.Full, r.Leaving, r.Activities = true, true, []*proxyv1.Activity{used("i1", 1, time.Now())}
		})
		if open, _, _ := c.Routing.Activity("i1"); open != 1 {
			t.Errorf("%d requests open through a leaving proxy; want 1", open)
		}
		if p := onlyProxy(t, c); p.ID != "" {
			t.Errorf("proxy is still listed after it left: %+v", p)
		}
		servertest.Sleep(11 * time.Second)
		if open, _, complete := c.Routing.Activity("i1"); open != 0 || !complete {
			t.Errorf("after the proxy stopped: %d open, complete %t", open, complete)
		}
		stop()
	})
}
