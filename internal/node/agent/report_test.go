package agent

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	nodev1 "github.com/cloister-dev/cloister/internal/rpc/gen/node/v1"
)

func TestHeartbeat(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		synctest.Wait()
		m.server.mu.Lock()
		first := len(m.server.reports)
		m.server.mu.Unlock()
		advanceClock(51 * time.Second)
		m.server.mu.Lock()
		defer m.server.mu.Unlock()
		if got := len(m.server.reports) - first; got != 10 {
			t.Errorf("%d reports in 51 s, want 10", got)
		}
		if r := m.server.reports[len(m.server.reports)-1]; r.GetNodeId() != string(n.NodeID()) || r.GetLoad().GetCapacity() == nil || r.GetFull() {
			t.Errorf("report: %v", r)
		}
	})
}

// TestAnnounceShutdown checks that the server is notified of a shutdown, and that the shutdown does not wait for an unreachable server.
func TestAnnounceShutdown(t *testing.T) {
	bubble(t, func(m *testHost) {
		n := m.boot()
		synctest.Wait()
		n.AnnounceShutdown(m.t.Context())
		m.server.mu.Lock()
		if r := m.server.reports[len(m.server.reports)-1]; !r.GetStopping() {
			m.t.Errorf("the last report is %v", r)
		}
		m.server.mu.Unlock()
	})
	bubble(t, func(m *testHost) {
		ctx, cancel := context.WithTimeout(m.t.Context(), time.Second)
		defer cancel()
		m.load().AnnounceShutdown(ctx) // its server was never reached
	})
}

func TestServerUnreachable(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		m.server.refuse = errTest
		n := m.load()
		if err := n.Recover(t.Context()); err != nil {
			t.Fatal(err)
		}
		go func() {
			retry.Wait(t.Context(), 10*time.Second)
			m.server.mu.Lock()
			defer m.server.mu.Unlock()
			m.server.refuse = nil
		}()
		n.run() // waits for the registration
		id := n.create()
		synctest.Wait()

		m.server.mu.Lock()
		m.server.before = func(*nodev1.ReportRequest) error { return errTest }
		m.server.mu.Unlock()
		if err := n.kill(id); err != nil {
			t.Fatal(err)
		}
		other := n.create()
		advanceClock(time.Minute)
		if got := m.server.types(id); got != "created started" {
			t.Errorf("reported: %q", got)
		}
		m.server.mu.Lock()
		m.server.before = nil
		m.server.mu.Unlock()
		advanceClock(6 * time.Second)
		if got := m.server.types(id); got != "created started killed" {
			t.Errorf("reported: %q", got)
		}
		if got := m.server.state(other); got != agentv1.State_STATE_RUNNING {
			t.Errorf("state on the server: %v", got)
		}
		if l := n.jour.Totals(); l.Acknowledged != l.Sequence {
			t.Errorf("journal totals: %+v", l)
		}
	})
}

func TestLostAcknowledgements(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		m.server.mu.Lock()
		lost := 0
		m.server.after = func(*nodev1.ReportRequest) error {
			if lost++; lost%2 == 0 {
				return errTest // the report was applied, but the response is lost
			}
			return nil
		}
		m.server.mu.Unlock()
		var ids []types.SandboxID
		for range 20 {
			ids = append(ids, n.create())
			advanceClock(30 * time.Millisecond)
		}
		advanceClock(time.Minute)
		for _, id := range ids {
			if got := m.server.types(id); got != "created started" {
				t.Errorf("reported: %q", got)
			}
		}
	})
}

func TestNewEpochs(t *testing.T) {
	for _, forget := range []bool{false, true} {
		bubble(t, func(m *testHost) {
			t := m.t
			n := m.boot()
			lives, killed := n.create(), n.create()
			advanceClock(time.Second)
			m.server.restart(forget)
			if err := n.kill(killed); err != nil {
				t.Fatal(err)
			}
			advanceClock(10 * time.Second)
			if got := m.server.state(lives); got != agentv1.State_STATE_RUNNING {
				t.Errorf("forget %v: state on the server: %v", forget, got)
			}
			if got := m.server.types(killed); got != "created started killed" {
				t.Errorf("forget %v: reported %q", forget, got)
			}
			m.server.mu.Lock()
			full := 0
			for _, r := range m.server.reports {
				if r.GetFull() {
					full++
				}
			}
			m.server.mu.Unlock()
			if want := map[bool]int{false: 1, true: 2}[forget]; full != want {
				t.Errorf("forget %v: %d full reports, want %d", forget, full, want)
			}
			advanceClock(time.Minute)
			if l := n.jour.Totals(); l.Acknowledged != l.Sequence {
				t.Errorf("journal totals: %+v", l)
			}
		})
	}
}

// TestFullReportKeepsHistory lets both sides restart while changes are not acknowledged.
func TestFullReportKeepsHistory(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		advanceClock(time.Second)
		m.server.mu.Lock()
		m.server.before = func(*nodev1.ReportRequest) error { return errTest }
		m.server.mu.Unlock()
		id := n.create()
		advanceClock(time.Second)
		n.down()
		m.server.mu.Lock()
		m.server.before = nil
		m.server.mu.Unlock()
		m.server.restart(true)
		m.boot()
		advanceClock(time.Second)
		if got := m.server.types(id); got != "created started adopted" {
			t.Errorf("reported: %q", got)
		}
	})
}

func TestOutboxOverflow(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		m.opt.MaxChanges = 4
		n := m.boot()
		advanceClock(time.Second)
		m.server.mu.Lock()
		m.server.before = func(*nodev1.ReportRequest) error { return errTest }
		m.server.mu.Unlock()
		var ids []types.SandboxID
		for range 5 {
			ids = append(ids, n.create())
		}
		advanceClock(time.Second)
		m.server.mu.Lock()
		m.server.before = nil
		m.server.mu.Unlock()
		advanceClock(10 * time.Second)
		for _, id := range ids {
			if got := m.server.types(id); !strings.HasSuffix(got, "started") {
				t.Errorf("reported: %q", got)
			}
		}
	})
}

// TestLocalServer checks that a secondary server gets the same reports, with or without the primary, and controls nothing.
func TestLocalServer(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		var kept []byte
		m.remember = func(s []byte) error { kept = s; return nil }
		n := m.boot()
		n.down()
		if string(kept) != string(m.server.secret) {
			t.Fatalf("secret kept: %q", kept)
		}
		m.cfg.TokenSecret = kept
		m.remember = func([]byte) error { t.Error("RememberSecret was called for a known secret"); return nil }
		m.local = &fakeServer{secret: []byte("of the local server, nobody's")}
		m.server.mu.Lock()
		m.server.refuse = errTest
		m.server.mu.Unlock()

		n = m.boot()
		id := n.create() // this process has not reached a server
		if got := m.init(id).AccessToken; got != types.AccessToken(kept, id) {
			t.Errorf("token: %q", got)
		}
		synctest.Wait()
		if got := m.local.types(id); got != "created started" {
			t.Errorf("the local server received: %q", got)
		}
		if l := n.jour.Totals(); l.Acknowledged != 0 || l.Sequence != 2 {
			t.Errorf("the local server's acknowledgements were recorded: %+v", l)
		}
		m.server.mu.Lock()
		m.server.refuse = nil
		m.server.mu.Unlock()
		advanceClock(10 * time.Second)
		if got := m.server.types(id); got != "created started" {
			t.Errorf("the server received: %q", got)
		}
		m.local.restart(true)
		m.check(n.kill(id))
		advanceClock(10 * time.Second)
		if l := n.jour.Totals(); l.Acknowledged != l.Sequence {
			t.Errorf("journal totals: %+v", l)
		}
		if a, b := m.server.types(id), m.local.types(id); a != "created started killed" || b != a {
			t.Errorf("reported: %q, %q", a, b)
		}
		if got := string(*n.guests.secret.Load()); got != string(kept) {
			t.Errorf("secret: %q", got)
		}
	})
}

func TestRegistration(t *testing.T) {
	bubble(t, func(m *testHost) {
		var at atomic.Pointer[string]
		at.Store(new("10.0.0.1:3004"))
		m.cfg.Address, m.cfg.Labels, m.cfg.CPUFeatures = func() string { return *at.Load() }, map[string]string{"zone": "a"}, []string{"sse2"}
		n := m.boot()
		synctest.Wait()
		r := m.server.registered
		if r.GetAddress() != "10.0.0.1:3004" || r.GetLabels()["zone"] != "a" || len(r.GetCpuFeatures()) != 1 || r.GetMachine().GetMilliCpu() == 0 {
			m.t.Errorf("registered: %v", r)
		}
		if l := m.server.lastLoad(); l.GetUsedMemory() <= 0 || l.GetUsedMemory() >= 1 {
			m.t.Errorf("load: %v", l)
		}
		at.Store(new("10.0.0.2:3004"))
		<-time.After(time.Minute)
		synctest.Wait()
		if got := m.server.registered.GetAddress(); got != *at.Load() {
			m.t.Errorf("registered address is %s after an address change; want %s", got, *at.Load())
		}
		n.down()
	})
}

func TestCordonEmptiesWarmPool(t *testing.T) {
	bubble(t, func(m *testHost) {
		m.cfg.WarmMin, m.cfg.WarmMax = 2, 4
		n := m.boot()
		n.create()
		advanceClock(10 * time.Second)
		warm := func() int { return n.jour.Totals().Warm.Sandboxes }
		if warm() == 0 {
			m.t.Error("no warm sandboxes before the cordon")
		}
		m.server.cordon(true)
		advanceClock(10 * time.Second)
		if got := warm(); got != 0 {
			m.t.Errorf("%d are warm on a cordoned node", got)
		}
		m.server.cordon(false)
		advanceClock(10 * time.Second)
		n.create()
		advanceClock(10 * time.Second)
		if warm() == 0 {
			m.t.Error("no warm sandboxes after the uncordon")
		}
	})
}

func TestReportIsDelayed(t *testing.T) {
	bubble(t, func(m *testHost) {
		m.cfg.ReportDelay = time.Second
		n := m.boot()
		advanceClock(m.cfg.ReportDelay)
		id := n.create()
		for _, want := range []string{"", "created started"} {
			advanceClock(m.cfg.ReportDelay * 2 / 3)
			if got := m.server.types(id); got != want {
				m.t.Errorf("reported %q, want %q", got, want)
			}
		}
	})
}
