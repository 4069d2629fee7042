package routetable_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"connectrpc.com/connect"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/polltest"
	"github.com/cloister-dev/cloister/internal/proxy/routetable"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	proxyv1 "github.com/cloister-dev/cloister/internal/rpc/gen/proxy/v1"
)

// TestPausingTriggersReport checks that a route changing to pausing triggers an immediate activity report with the new table version. The
// server waits for that report.
func TestPausingTriggersReport(t *testing.T) {
	r := newRig(t, func(c *routetable.Config) {
		c.ReportEvery = time.Hour
		c.Self = func() routetable.Self { return routetable.Self{Version: "v1"} }
	})
	r.report(t, 0)
	s := r.stream()
	s <- fullSnapshot(1, route("i1", 1))
	for version := int64(2); version < 8; version++ { // more than the burst limit
		n := r.reported()
		pausing := route("i1", version)
		pausing.State = agentv1.State_STATE_PAUSING
		s <- &proxyv1.WatchResponse{Table: "t", Version: version, Routes: []*proxyv1.Route{pausing}}
		if got := r.report(t, n).GetProxy(); got.GetTable() != "t" || got.GetTableVersion() != version {
			t.Errorf("reported with %v; want version %d", got, version)
		}
	}
	close(s)
}

// TestReport checks that activity is treated as delivered only once its report is acknowledged.
func TestReport(t *testing.T) {
	r := newRig(t, nil)
	if first := r.report(t, 0); !first.GetFull() || first.GetSequence() != 1 {
		t.Errorf("the first report: %v", first)
	}
	if second := r.report(t, 1); second.GetFull() || second.GetSequence() != 2 {
		t.Errorf("the second report: %v", second)
	}
	r.set(types.Activity{ID: "i1", Open: 3, Last: time.Unix(9, 0)})
	used := r.report(t, r.reported()+1).GetActivities()
	if len(used) != 1 || used[0].GetId() != "i1" || used[0].GetOpen() != 3 || used[0].GetLast().AsTime().Unix() != 9 {
		t.Errorf("activities: %v", used)
	}
	sinces := r.sinces()
	if !sinces[0].IsZero() || sinces[1].IsZero() {
		t.Errorf("Activities called with since = %v", sinces)
	}
	for _, ack := range []func(*proxyv1.ReportRequest) (int64, error){
		func(*proxyv1.ReportRequest) (int64, error) { return 0, nil },
		func(*proxyv1.ReportRequest) (int64, error) { return 0, errors.New("no") },
	} {
		r.acknowledge(ack)
		n := r.reported()
		r.report(t, n+1) // this report is rejected, so the next one is full
		if next := r.report(t, n+2); !next.GetFull() {
			t.Errorf("after a rejected report: %v", next)
		}
		r.acknowledge(nil)
		n = r.reported()
		if next := r.report(t, n+2); next.GetFull() {
			t.Errorf("after an acknowledgement: %v", next)
		}
	}
}

func (r *rig) acknowledge(ack func(*proxyv1.ReportRequest) (int64, error)) {
	r.server.mu.Lock()
	defer r.server.mu.Unlock()
	r.ack = ack
}

func (r *rig) reported() int {
	r.server.mu.Lock()
	defer r.server.mu.Unlock()
	return len(r.reports)
}

// report waits for report i and returns it.
func (r *rig) report(t *testing.T, i int) *proxyv1.ReportRequest {
	t.Helper()
	polltest.Until(t, "a report", func() bool { return r.reported() > i })
	r.server.mu.Lock()
	defer r.server.mu.Unlock()
	return r.reports[i]
}

// TestLeave checks that the server is notified before Leave returns, and that reports continue.
func TestLeave(t *testing.T) {
	started := time.Unix(7, 0)
	r := newRig(t, func(cfg *routetable.Config) {
		cfg.Self = func() routetable.Self {
			return routetable.Self{Version: "v2", Address: "http://edge", Started: started, Connections: 3, Requests: 2}
		}
	})
	s := r.stream()
	s <- &proxyv1.WatchResponse{Table: "t", Version: 4, Snapshot: true}
	<-r.server.asked
	polltest.Until(t, "the table", r.table.Ready)
	if err := r.table.Leave(t.Context()); err != nil {
		t.Fatal(err)
	}
	i := r.reported() - 1
	for ; !r.report(t, i).GetLeaving(); i-- {
		if i == 0 {
			t.Fatal("no report has Leaving set")
		}
	}
	got := r.report(t, i).GetProxy()
	if got.GetVersion() != "v2" || got.GetAddress() != "http://edge" || !got.GetStartedAt().AsTime().Equal(started) || got.GetConnections() != 3 ||
		got.GetRequests() != 2 || got.GetTable() != "t" || got.GetTableVersion() != 4 {
		t.Errorf("reported proxy info: %v", got)
	}
	if next := r.report(t, r.reported()); !next.GetLeaving() {
		t.Errorf("after it left: %v", next)
	}
	r.acknowledge(func(*proxyv1.ReportRequest) (int64, error) {
		return 0, connect.NewError(connect.CodeUnavailable, errors.New("away"))
	})
	if err := r.table.Leave(t.Context()); !errors.Is(err, errdefs.ErrUnavailable) {
		t.Errorf("without a server: %v", err)
	}
	r.stop()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := r.table.Leave(ctx); !errors.Is(err, context.Canceled) {
		t.Errorf("Leave on a stopped table: %v", err)
	}
	close(s)
}

// TestServerRestartKeepsUnreportedRoutes checks that a snapshot from a restarted server does not delete the routes of a node that has not
// reported yet.
func TestServerRestartKeepsUnreportedRoutes(t *testing.T) {
	r := newRig(t, nil)
	whole := func(table string, unheard bool, all ...*proxyv1.Route) *proxyv1.WatchResponse {
		return &proxyv1.WatchResponse{
			Table: table, Version: 1, Snapshot: true, Routes: all, Nodes: []*proxyv1.Node{{Id: "aaaaaa", Unheard: unheard}},
		}
	}
	s := r.stream()
	s <- whole("t", false, route("i1", 1), route("i2", 1))
	polltest.Until(t, "two additions", func() bool { return len(r.changed) >= 2 })
	close(s)
	s = r.stream()
	s <- whole("u", true)
	s <- &proxyv1.WatchResponse{Table: "u", Version: 2, Routes: []*proxyv1.Route{route("i2", 2)}}
	polltest.Until(t, "two additions and one update", func() bool { return len(r.changed) >= 3 })
	r.want(t, "i1", 1)
	r.want(t, "i2", 2)
	s <- &proxyv1.WatchResponse{Table: "u", Version: 3, Nodes: []*proxyv1.Node{{Id: "aaaaaa"}}}
	for {
		if got := <-r.changed; got.State == types.StateDeleted {
			if got.ID != "i1" {
				t.Errorf("deleted route %+v, want i1", got)
			}
			break
		}
	}
	r.want(t, "i2", 2)
	close(s)
}
