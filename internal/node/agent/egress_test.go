package agent

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

func allowOnly(name string) *agentv1.EgressRules {
	return &agentv1.EgressRules{Allow: []string{name}, Deny: []string{types.AllTraffic}}
}

func withRules(r *agentv1.CreateRequest) { r.Egress = allowOnly("a.test") }

func (n *node) wantAllowed(id types.SandboxID, name string) {
	n.m.t.Helper()
	if p := n.m.net.policy(id); p.AllowInternet || p.Rules == nil || !slices.Equal(p.Rules.Allow, []string{name}) {
		n.m.t.Errorf("policy %+v with rules %+v, want only %s", p, p.Rules, name)
	}
	if n.recordOf(id).AllowInternet {
		n.m.t.Error("the record would give the sandbox internet access after a downgrade")
	}
}

func TestSetEgress(t *testing.T) {
	bubble(t, func(m *testHost) {
		n := m.boot()
		id := n.create(withRules)
		set := func(rules *agentv1.EgressRules) error {
			_, err := n.SetEgress(m.t.Context(), &agentv1.SetEgressRequest{Id: string(id), Egress: rules})
			return err
		}
		n.wantAllowed(id, "a.test")
		m.check(set(allowOnly("b.test")))
		if err := set(allowOnly("not a name")); !errors.Is(err, errdefs.ErrInvalid) {
			m.t.Errorf("invalid rules: %v", err)
		}
		n.wantAllowed(id, "b.test")
		synctest.Wait()
		if got := m.server.types(id); got != "created started egress_set" {
			m.t.Errorf("reported: %q", got)
		}
		m.check(n.pauseIt(id, kindMemory))
		if err := set(nil); !errors.Is(err, errdefs.ErrConflict) {
			m.t.Errorf("while paused: %v", err)
		}
		_, err := n.resumeIt(id)
		m.check(err)
		n.wantAllowed(id, "b.test")
		m.check(n.pauseIt(id, kindMemory))
		m.check(set(allowOnly("ceiling.test")))
		_, err = n.resumeIt(id)
		m.check(err)
		n.wantAllowed(id, "ceiling.test")
		m.check(set(nil))
		if p := m.net.policy(id); !p.AllowInternet || p.Rules != nil {
			m.t.Errorf("policy without rules: %+v", p)
		}
		n.verify()
	})
}

func TestClaimAppliesRules(t *testing.T) {
	bubble(t, func(m *testHost) {
		m.cfg.WarmMin, m.cfg.WarmMax = 2, 4
		n := m.boot()
		n.create(withRules)
		n.eventually("the pool is filled", func() bool { ready, _ := n.pools.Count(); return ready == 2 })
		warm := n.instancesWarm()
		id := n.create(withRules)
		if !slices.Contains(warm, id) {
			m.t.Errorf("%s is not one of the warm sandboxes %v", id, warm)
		}
		n.wantAllowed(id, "a.test")
	})
}

// The processes of a snapshot run in the warm pool before any rules are known.
func TestWarmCopiesAreClosedUntilClaimed(t *testing.T) {
	bubble(t, func(m *testHost) {
		m.cfg.WarmMin, m.cfg.WarmMax = 2, 4
		n := m.boot()
		_, err := n.save(n.create(), "snap-1", kindMemory)
		m.check(err)
		for range 5 {
			n.create(from("snap-1"))
		}
		advanceClock(2 * time.Second)
		warm := n.instancesWarm()
		for _, id := range warm {
			if p := m.net.policy(id); p.AllowInternet || p.Rules != nil {
				m.t.Errorf("policy of a warm sandbox: %+v", p)
			}
		}
		if id := n.create(from("snap-1")); !slices.Contains(warm, id) || !m.net.policy(id).AllowInternet {
			m.t.Errorf("claimed %s of %v, with policy %+v", id, warm, m.net.policy(id))
		}
	})
}
