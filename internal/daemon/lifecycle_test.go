package daemon

import (
	"context"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"

	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/lib/polltest"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// candidate is a server that can run the expiry loop.
type candidate struct {
	*servertest.Cluster
	leader *expiryLoop
	stop   func()
}

func newCandidate(t *testing.T) *candidate {
	t.Helper()
	c := servertest.NewCluster(t, nil)
	return &candidate{Cluster: c, leader: newExpiryLoop(config.Default(), c.Server, slog.New(slog.DiscardHandler), prometheus.NewRegistry())}
}

func (c *candidate) start(t *testing.T) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	var loop sync.WaitGroup
	loop.Go(func() { c.leader.run(ctx) })
	c.stop = func() { cancel(); loop.Wait() }
}

func (c *candidate) leads() bool { return testutil.ToFloat64(c.leader.leading) == 1 }

// TestLeaderHandover hands expiry over from one server to another. Each sandbox expires once and not early.
func TestLeaderHandover(t *testing.T) {
	first := newCandidate(t)
	first.start(t)
	first.until(t, "the first to become leader", first.leads)
	second := newCandidate(t)
	second.Join(t, first.Node) // one node, two servers
	ends := make(map[string]time.Time)
	for i := range 20 {
		maker := first
		if i%2 == 0 {
			maker = second
		}
		b, err := maker.Sandboxes.Create(t.Context(), sandboxes.CreateRequest{Timeout: time.Second + time.Duration(i)*50*time.Millisecond})
		if err != nil {
			t.Fatal(err)
		}
		ends[string(b.ID)] = b.EndAt
	}
	ended := func(n int) func() bool {
		return func() bool {
			if first.leads() && second.leads() {
				t.Error("both servers are leaders")
			}
			for _, c := range []*candidate{first, second} {
				if err := c.Report(t, first.Node, false); err != nil {
					t.Fatal(err)
				}
			}
			return countExpired(t, first, ends) >= n
		}
	}
	first.until(t, "some have ended", ended(5))
	first.stop()
	second.start(t)
	second.until(t, "the second to become leader", second.leads)
	second.until(t, "all to stop", ended(len(ends)))
	second.stop()
	if a, b := first.leader.loop.Stats().Killed.Load(), second.leader.loop.Stats().Killed.Load(); a < 1 || b < 1 || a+b != int64(len(ends)) {
		t.Errorf("the first leader expired %d sandboxes and the second %d; want some each and %d in total", a, b, len(ends))
	}
}

// until waits for a condition.
func (c *candidate) until(t *testing.T, what string, ok func() bool) {
	t.Helper()
	polltest.UntilWithin(t, time.Minute, what, ok)
}

// countExpired returns how many sandboxes have expired, and checks that none did so early or twice.
func countExpired(t *testing.T, c *candidate, ends map[string]time.Time) int {
	t.Helper()
	seen := make(map[string]bool)
	for _, change := range c.Node.Changes(0) {
		id := change.GetSandbox().GetId()
		if change.GetType() != "timed_out" {
			continue
		}
		if at := change.GetTime().AsTime(); seen[id] || at.Before(ends[id]) {
			t.Errorf("%s: expired twice = %t, early by %s", id, seen[id], ends[id].Sub(at))
		}
		seen[id] = true
	}
	return len(seen)
}
