package routing_test

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	proxyv1 "github.com/cloister-dev/cloister/internal/rpc/gen/proxy/v1"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/routing"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// TestListedProxies checks that no sandbox counts as idle while a dialed proxy is not reporting, for an hour.
func TestListedProxies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, func(cfg *server.Config) {
			cfg.Presences, cfg.DialedProxies = cfg.Store.MemberRecords, []string{"edge-1:3005"}
		}).Server
		servertest.RunServer(t, c)
		expect := func(when, state string, wantOpen int, wantComplete bool) {
			t.Helper()
			open, _, complete := c.Routing.Activity("i1")
			if open != wantOpen || complete != wantComplete || (c.Routing.ProxiesMissing() == 0) != wantComplete {
				t.Errorf("%s: %d open, complete %t, %d missing; want %d, %t", when, open, complete, c.Routing.ProxiesMissing(), wantOpen, wantComplete)
			}
			if p := onlyProxy(t, c); p.State != state {
				t.Errorf("%s: %+v; want %q", when, p, state)
			}
		}
		servertest.Sleep(time.Hour)
		expect("before it is reached", routing.ProxyUnreachable, 0, false)
		c.Routing.ProxyReached("elsewhere:3005", "pppppp")
		expect("another address", routing.ProxyUnreachable, 0, false)
		c.Routing.ProxyReached("edge-1:3005", "pppppp")
		expect("before its first report", routing.ProxyUnreachable, 0, false)
		servertest.ReportActivity(t, c, 1, true, used("i1", 1, time.Now()))
		synctest.Wait()
		expect("heard", routing.ProxyStarting, 1, true)
		servertest.Sleep(time.Hour)
		expect("long after it fell silent", routing.ProxyUnreachable, 1, false)
		servertest.ReportActivity(t, c, 2, true)
		synctest.Wait()
		expect("back", routing.ProxyStarting, 0, true)
		leave(t, c)
		servertest.Sleep(time.Hour)
		expect("after it left", "", 0, true)
		c.Routing.ProxyReached("edge-1:3005", "pppppp")
		expect("back again", routing.ProxyUnreachable, 0, false)
		c.Routing.ProxyReached("edge-1:3005", "qqqqqq")
		servertest.ReportActivity(t, c, 1, true)
		expect("another machine at its address", routing.ProxyUnreachable, 0, false)
	})
}

func TestDeadListedProxyIsNotAwaitedForever(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, func(cfg *server.Config) {
			cfg.Presences, cfg.DialedProxies = cfg.Store.MemberRecords, []string{"edge-1:3005"}
		}).Server
		servertest.RunServer(t, c)
		for _, when := range []string{"never reached", "died with an open request", "died again"} {
			servertest.Sleep(59 * time.Minute)
			if _, _, complete := c.Routing.Activity("i1"); complete {
				t.Errorf("%s: the server did not wait", when)
			}
			servertest.Sleep(2 * time.Minute)
			open, _, complete := c.Routing.Activity("i1")
			if _, all := c.Routing.Usage.AllSince(time.Now(), "", 0); open != 0 || !complete || !all {
				t.Errorf("%s: %d open, complete %t, all reported %t; want an idle sandbox", when, open, complete, all)
			}
			if p := onlyProxy(t, c); p.State != routing.ProxyUnreachable || c.Routing.ProxiesMissing() != 1 {
				t.Errorf("%s: %+v; want it to remain unreachable", when, p)
			}
			c.Routing.ProxyReached("edge-1:3005", "pppppp")
			servertest.ReportActivity(t, c, 1, true, used("i1", 1, time.Now()))
		}
	})
}

// leave reports that the proxy pppppp is leaving.
func leave(t *testing.T, c *server.Server) {
	t.Helper()
	if _, err := c.Routing.RouteService(servertest.ProxyCaller, c.Sandboxes.Wake).Report(t.Context(), &proxyv1.ReportRequest{Sequence: 3, Full: true, Leaving: true}); err != nil {
		t.Fatal(err)
	}
}

// TestIdlePauseUsesImmediateReport checks that the pause of an idle sandbox uses a remote proxy's immediate report, and does not wait for a periodic one.
func TestIdlePauseUsesImmediateReport(t *testing.T) {
	servertest.WithLocalProxy(t, func(t *testing.T, c *servertest.Cluster, _ *servertest.LocalProxy) {
		t.Helper()
		box := servertest.MustCreate(t, c, sandboxes.CreateRequest{Timeout: time.Minute, AutoPause: true, IdleTimeout: true})
		servertest.Sleep(time.Hour)
		servertest.ReportActivity(t, c.Server, 1, true)
		var answering sync.WaitGroup
		answering.Go(func() { answerPausing(t, c.Server, box) })
		began := time.Now()
		if err := c.Sandboxes.PauseExpired(t.Context(), servertest.IdleDecision(&box)); err != nil {
			t.Error(err)
		}
		if took := time.Since(began); took > 20*time.Millisecond {
			t.Errorf("a pause took %s", took)
		}
		answering.Wait()
	})
}

// answerPausing reports like a proxy that has seen a sandbox start to pause.
func answerPausing(t *testing.T, c *server.Server, box types.Sandbox) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if _, err := c.Routing.Await(ctx, box.ID, box.Route()); err != nil {
		t.Error(err)
		return
	}
	servertest.Sleep(time.Millisecond) // simulate network latency
	table := newestTable(t, c)
	_, err := c.Routing.RouteService(servertest.ProxyCaller, c.Sandboxes.Wake).Report(ctx, &proxyv1.ReportRequest{
		Sequence: 2, Proxy: &proxyv1.Proxy{Rights: int32(types.CurrentLevel), Table: table.GetTable(), TableVersion: table.GetVersion()},
	})
	if err != nil {
		t.Error(err)
	}
}
