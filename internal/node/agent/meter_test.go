package agent

import (
	"errors"
	"net/http"
	"net/netip"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/prometheus/client_golang/prometheus/testutil"

	"github.com/cloister-dev/cloister/internal/core/activity"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	nodev1 "github.com/cloister-dev/cloister/internal/rpc/gen/node/v1"
)

// activityOf sums what the hosts have reported of a sandbox, as the history does. It fails the test if an event is missing.
func activityOf(id types.SandboxID, hosts ...*testHost) (sum activity.Activity) {
	advanceClock(time.Second)
	for _, m := range hosts {
		m.server.mu.Lock()
		last := int64(0)
		for _, r := range m.server.reports {
			for _, c := range r.GetChanges() {
				if c.GetSandbox().GetId() != string(id) || c.GetSequence() <= last {
					continue
				}
				a, err := activity.Parse(c.GetActivity())
				if err != nil || a.Previous != last {
					m.t.Errorf("event %d, %s, after %d: %+v, %v", c.GetSequence(), c.GetType(), last, a, err)
					break
				}
				if last = c.GetSequence(); a.Commands != nil {
					sum.Commands = a.Commands
				}
				sum.Add(&a.Usage)
			}
		}
		m.server.mu.Unlock()
	}
	return sum
}

func TestActivitySurvivesRestartsAndMoves(t *testing.T) {
	bubbles(t, func(m, other *testHost) {
		n, to := m.boot(), other.boot()
		id := n.create()
		use := func(m *testHost, cpu time.Duration, memory int64) {
			m.check(m.host.SetUsage(id, engine.Stats{CPUTime: cpu, MemoryBytes: memory * mib, DiskBytes: memory * mib}))
		}
		use(m, 2*time.Second, 200)
		m.check(m.host.Kill(id, engine.Killed{PID: 7, Name: "cc1"}))
		m.check(m.host.Kill(id, engine.Killed{PID: 8, Name: "ld"})) // too soon for an event of its own
		advanceClock(6 * time.Second)
		use(m, 3*time.Second, 20)
		m.server.mu.Lock()
		m.server.before = func(*nodev1.ReportRequest) error { return errors.New("down") }
		m.server.mu.Unlock()
		n.down()
		n = m.boot()
		m.server.mu.Lock()
		m.server.before = nil
		m.server.mu.Unlock()
		advanceClock(10 * time.Second)
		use(m, 5*time.Second, 20)
		n.move(to, id)
		use(other, 4*time.Second, 30)
		other.check(to.kill(id))
		got := activityOf(id, m, other).Usage
		got.CreateWait = 0
		want := activity.Usage{CPU: 9 * time.Second, PeakMemory: small().MemoryBytes, PeakDisk: 200 * mib, OOMKills: 2, Killed: []string{"cc1", "ld"}}
		if diff := cmp.Diff(want, got); diff != "" {
			m.t.Error(diff)
		}
	})
}

func TestDropsAreReported(t *testing.T) {
	bubble(t, func(m *testHost) {
		n := m.boot()
		id := n.create()
		drop := func() {
			m.net.mu.Lock()
			defer m.net.mu.Unlock()
			m.net.drops = map[types.SandboxID]int64{id: 2, "": 1}
		}
		drop()
		advanceClock(6 * time.Second)
		drop() // after the last sample
		m.check(n.kill(id))
		if own, all := activityOf(id, m).Dropped, testutil.ToFloat64(n.metrics.drops); own != 4 || all != 6 {
			m.t.Errorf("the sandbox has %d drops, and the node %v; want 4 and 6", own, all)
		}
	})
}

func TestCommandsAreCollected(t *testing.T) {
	bubble(t, func(m *testHost) {
		asked := map[types.SandboxID]int{}
		m.onGuest(func(id types.SandboxID, r *http.Request) (int, string) {
			if r.URL.Path != "/commands" {
				return 0, ""
			}
			asked[id]++
			return http.StatusOK, `{"boot":"b","total":1,"latest":[{"text":"secret"}]}` // also if nobody has asked for the text
		})
		n := m.boot()
		unused, plain := n.create(), n.create()
		withText := n.create(func(r *agentv1.CreateRequest) { r.Metadata = map[string]string{types.KeyCommandText: "on"} })
		for _, id := range []types.SandboxID{plain, withText} {
			c, err := n.DialGuest(m.t.Context(), id, n.cfg.GuestPort)
			m.check(err)
			m.check(c.Close())
		}
		m.check(n.pauseIt(plain, agentv1.CheckpointKind_CHECKPOINT_KIND_MEMORY))
		m.check(errors.Join(n.kill(unused), n.kill(plain), n.kill(withText)))
		if log := activityOf(unused, m).Commands; log == nil || log.Total != 0 || asked[unused] != 0 {
			m.t.Errorf("an unused sandbox has %+v after %d requests; want an empty log without any", log, asked[unused])
		}
		for id, want := range map[types.SandboxID]string{plain: "", withText: "secret"} {
			if log := activityOf(id, m).Commands; log == nil || len(log.Latest) != 1 || log.Latest[0].Text != want {
				m.t.Errorf("%+v; want one command with the text %q", log, want)
			}
		}
	})
}

func TestSilentGuestHardlyDelaysItsKill(t *testing.T) {
	bubble(t, func(m *testHost) {
		n := m.boot()
		id := n.create()
		c, err := n.DialGuest(m.t.Context(), id, n.cfg.GuestPort)
		m.check(errors.Join(err, c.Close()))
		m.mu.Lock()
		m.silent = true
		m.mu.Unlock()
		began := time.Now()
		if m.check(n.kill(id)); time.Since(began) > commandsTimeout || activityOf(id, m).Commands != nil {
			m.t.Errorf("the kill took %v", time.Since(began))
		}
	})
}

func TestMeterFindsPeaksBetweenSamples(t *testing.T) {
	var m meter
	read := func(memory, charged, peak int64) int64 {
		m.add(&reading{Stats: engine.Stats{MemoryBytes: memory}, guest: 1, counters: &engine.Counters{ChargedBytes: charged, PeakBytes: peak}}, small())
		return m.Pending.PeakMemory
	}
	for _, step := range []struct {
		what                        string
		memory, charged, peak, want int64
	}{
		{"the page cache grows", 10, 110, 110, 10},
		{"a process allocates 50, and exits", 10, 110, 160, 60},
		{"the page cache is dropped", 10, 15, 160, 60},
	} {
		if got := read(step.memory, step.charged, step.peak); got != step.want {
			t.Errorf("%s: a peak of %d, want %d", step.what, got, step.want)
		}
	}
}

func TestMeterCountsEachDenialOnce(t *testing.T) {
	var m meter
	entries := []types.EgressEntry{
		{Time: time.Unix(1, 0), Verdict: types.EgressDenied, Name: "_https._tcp.pypi.org"},
		{Time: time.Unix(2, 0), Verdict: types.EgressAllowed, Name: "example.org"},
		{Time: time.Unix(3, 0), Verdict: types.EgressDenied, Address: netip.MustParseAddr("192.0.2.1"), Port: 22},
	}
	m.addEgress(entries[:2])
	m.addEgress(entries)
	if diff := cmp.Diff(activity.Usage{Denied: 2, Destinations: []string{"pypi.org", "192.0.2.1:22"}}, m.Pending.Usage); diff != "" {
		t.Error(diff)
	}
}
