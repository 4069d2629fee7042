package routing_test

import (
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cloister-dev/cloister/internal/core/types"
	proxyv1 "github.com/cloister-dev/cloister/internal/rpc/gen/proxy/v1"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

func used(id types.SandboxID, open int32, at time.Time) *proxyv1.Activity {
	return &proxyv1.Activity{Id: string(id), Open: open, Last: timestamppb.New(at)}
}

// TestActivity checks the activity of sandboxes, and when it is complete.
func TestActivity(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, servertest.WithLeases).Server
		expect := func(when string, id types.SandboxID, wantOpen int, wantComplete bool) {
			t.Helper()
			if open, _, complete := c.Routing.Activity(id); open != wantOpen || complete != wantComplete {
				t.Errorf("%s: %d open, complete %t; want %d, %t", when, open, complete, wantOpen, wantComplete)
			}
		}
		servertest.Sleep(20 * time.Second)
		expect("before it is known which proxies there are", "i1", 0, false)
		servertest.RunServer(t, c)
		expect("without a proxy", "i1", 0, true)
		if ack := servertest.ReportActivity(t, c, 5, false, used("i1", 1, time.Now())); ack == 5 {
			t.Error("incremental first report was accepted")
		}
		synctest.Wait()
		expect("before its first report", "i1", 0, false)
		now := time.Now()
		if ack := servertest.ReportActivity(t, c, 6, true, used("i1", 2, now), used("i2", 0, now.Add(time.Hour))); ack != 6 {
			t.Errorf("a full report was acknowledged as %d", ack)
		}
		expect("reported", "i1", 2, true)
		if _, last, _ := c.Routing.Activity("i2"); last.After(time.Now()) {
			t.Errorf("last used in the future: %v", last)
		}
		if ack := servertest.ReportActivity(t, c, 8, false); ack != 6 {
			t.Errorf("a report after a missing one was acknowledged as %d", ack)
		}
		if ack := servertest.ReportActivity(t, c, 9, true); ack != 9 {
			t.Errorf("a full report was acknowledged as %d", ack)
		}
		if open, last, _ := c.Routing.Activity("i1"); open != 0 || !last.Equal(now) {
			t.Errorf("after a full report without the sandbox: %d open, last used %v, want %v", open, last, now)
		}
		servertest.ReportActivity(t, c, 10, false, used("i1", 1, time.Now()))
		servertest.Sleep(30 * time.Second)
		expect("a silent proxy", "i1", 1, false)
		servertest.Sleep(20 * time.Second)
		expect("after its lease", "i1", 0, true)
	})
}

// TestClockOfProxy checks that the activity times from a proxy are converted to the server's clock.
func TestClockOfProxy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, nil).Server
		used := time.Now().Add(-time.Minute)
		for i, ahead := range []time.Duration{-time.Hour, 0, time.Hour} {
			id := types.NewSandboxID("aaaaaa")
			_, err := c.Routing.RouteService(servertest.ProxyCaller, c.Sandboxes.Wake).Report(t.Context(), &proxyv1.ReportRequest{
				Sequence: int64(i + 1), Full: true, Time: timestamppb.New(time.Now().Add(ahead)),
				Activities: []*proxyv1.Activity{{Id: string(id), Last: timestamppb.New(used.Add(ahead))}},
			})
			if _, last, _ := c.Routing.Activity(id); err != nil || !last.Equal(used) {
				t.Errorf("a proxy %s ahead: last used %s, want %s; %v", ahead, last, used, err)
			}
		}
	})
}
