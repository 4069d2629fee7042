package agent

import (
	"context"
	"errors"
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/fake"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/node/checkpoint"
	"github.com/cloister-dev/cloister/internal/node/guestnet"
	"github.com/cloister-dev/cloister/internal/node/journal"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

func TestRestart(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		m.cfg.WarmMin, m.cfg.WarmMax = 2, 2
		n := m.boot()
		lives, dies, expires := n.create(), n.create(), n.create(func(r *agentv1.CreateRequest) { r.Timeout = durationpb.New(time.Minute) })
		ended := n.create()
		if err := n.kill(ended); err != nil {
			t.Fatal(err)
		}
		n.eventually("the pool is filled", func() bool { ready, filling := n.pools.Count(); return ready == 2 && filling == 0 })
		n.down()
		if err := m.host.Crash(dies); err != nil {
			t.Fatal(err)
		}
		advanceClock(time.Hour)

		began := time.Now()
		n = m.boot()
		synctest.Wait()
		if took := time.Since(began); took > time.Second {
			t.Errorf("recovery took %v", took)
		}
		if got := n.state(lives); got != "deleted: timeout" {
			t.Errorf("sandbox that expired during the downtime: %s", got)
		}
		if got := n.state(dies); got != "lost: the sandbox's process exited while its node was stopped or restarting" {
			t.Errorf("sandbox that crashed during the downtime: %s", got)
		}
		if got := n.state(expires); got != "deleted: timeout" {
			t.Errorf("sandbox with a short timeout: %s", got)
		}
		if got := m.server.types(dies); got != "created started lost" {
			t.Errorf("reported: %q", got)
		}
		if err := n.kill(dies); !errors.Is(err, errdefs.ErrNotFound) && codeOf(err) != connect.CodeNotFound {
			t.Errorf("kill of a lost sandbox: %v", err)
		}
		synctest.Wait()
		if got := m.server.types(dies); got != "created started lost killed" {
			t.Errorf("reported after a kill: %q", got)
		}
		n.verify()
		if l := n.jour.Totals(); l.Allocated.Sandboxes != l.Warm.Sandboxes {
			t.Errorf("journal totals: %+v", l)
		}
	})
}

func TestAdoption(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		m.cfg.WarmMin, m.cfg.WarmMax = 2, 2
		n := m.boot()
		id := n.create(func(r *agentv1.CreateRequest) { r.AllowInternet = false })
		n.eventually("the pool is filled", func() bool { ready, filling := n.pools.Count(); return ready == 2 && filling == 0 })
		warm := map[types.SandboxID]bool{}
		for _, g := range m.guests() {
			warm[g] = g != id
		}
		n.down()
		n = m.boot()
		synctest.Wait()
		if got := n.state(id); got != "running" {
			t.Fatalf("state: %s", got)
		}
		if m.net.policy(id).AllowInternet {
			t.Error("adoption enabled internet access")
		}
		if got := m.server.types(id); got != "created started adopted" {
			t.Errorf("reported: %q", got)
		}
		if c, err := n.DialGuest(t.Context(), id, 80); err != nil {
			t.Error(err)
		} else {
			_ = c.Close()
		}
		if next := n.create(); !warm[next] {
			t.Errorf("the warm sandboxes were not adopted: %s is new", next)
		}
		// Its exit is detected, and its timeout is preserved.
		if err := m.host.OOM(id); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		if got := n.state(id); got != "failed: out of memory: the limit is 256 MiB" {
			t.Errorf("state: %s", got)
		}
		n.verify()
	})
}

// TestRecoverFromEachState recovers from each state in which a crash can leave the host.
func TestRecoverFromEachState(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.load()
		ctx := t.Context()
		e := fake.New(m.host)
		guest := func(id types.SandboxID) {
			t.Helper()
			spec := engine.Spec{ID: id, RootFS: "/x", ScratchDir: "/s", Args: []string{"x"}, Limits: small()}
			if err := e.Start(ctx, spec); err != nil {
				t.Fatal(err)
			}
		}
		link := func(id types.SandboxID) netip.Addr {
			t.Helper()
			att, err := m.net.Acquire(ctx, id, guestnet.Policy{})
			if err != nil {
				t.Fatal(err)
			}
			return att.GuestAddr
		}
		record := func(warm, ready bool) journal.Record {
			t.Helper()
			r := n.pools.newRecord(poolKey{Digest: digestOf("one"), Size: small()}, &checkpoint.Manifest{})
			r.Warm, r.Ready = warm, ready
			if _, _, err := n.jour.Admit(ctx, r); err != nil {
				t.Fatal(err)
			}
			return r
		}
		running := func(r *journal.Record) {
			t.Helper()
			r.State = types.StateRunning
			r.Generation++
			if _, err := n.jour.Put(ctx, *r, journal.Change{Type: "started", Time: now(), Sandbox: r.Sandbox}); err != nil {
				t.Fatal(err)
			}
		}
		record(false, false)          // admitted
		link(record(false, false).ID) // with a network
		half := record(false, false)  // with a guest
		link(half.ID)
		guest(half.ID)
		claimed := record(false, true) // claimed, not yet acknowledged
		link(claimed.ID)
		guest(claimed.ID)
		filling := record(true, false)
		link(filling.ID)
		guest(filling.ID)
		guest(types.NewSandboxID(n.node)) // no record
		link(types.NewSandboxID(n.node))
		stopping := record(false, false)
		link(stopping.ID)
		guest(stopping.ID)
		running(&stopping)
		stopping.State, stopping.Ending = types.StateStopping, journal.Ending{State: types.StateDeleted, Reason: "killed", Type: "killed"}
		if _, err := n.jour.Put(ctx, stopping); err != nil {
			t.Fatal(err)
		}
		netless := record(false, false) // its network is gone
		guest(netless.ID)
		running(&netless)
		guestless := record(false, false) // its guest is gone
		link(guestless.ID)
		running(&guestless)
		n.down()

		n = m.boot()
		synctest.Wait()
		n.verify()
		if got := m.guests(); len(got) != 0 {
			t.Errorf("guests: %v", got)
		}
		for id, want := range map[types.SandboxID]string{
			stopping.ID:  "deleted: killed",
			netless.ID:   "lost: the sandbox's network was missing after the node restarted: link  is gone",
			guestless.ID: "lost: the sandbox's process exited while its node was stopped or restarting",
		} {
			if got := n.state(id); got != want {
				t.Errorf("state %q, want %q", got, want)
			}
		}
		if l := n.jour.Totals(); l.Allocated.Sandboxes != 0 {
			t.Errorf("journal totals: %+v", l)
		}
	})
}

func TestAdoptUnresponsiveGuests(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		m.cfg.WarmMin, m.cfg.WarmMax = 1, 1
		n := m.boot()
		id := n.create()
		n.eventually("the pool is filled", func() bool { ready, _ := n.pools.Count(); return ready == 1 })
		n.down()
		m.mu.Lock()
		m.silent = true
		m.mu.Unlock()
		n = m.boot()
		synctest.Wait()
		if got := n.state(id); got != "running" {
			t.Errorf("a busy sandbox: %s", got)
		}
		if ready, _ := n.pools.Count(); ready != 0 {
			t.Error("an unresponsive warm sandbox was kept")
		}
		m.mu.Lock()
		m.silent = false
		m.mu.Unlock()
		advanceClock(time.Minute)
		n.verify()
	})
}

func TestStopAll(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		m.cfg.WarmMin, m.cfg.WarmMax = 2, 2
		n := m.boot()
		ids := []types.SandboxID{n.create(), n.create()}
		n.eventually("the pool is filled", func() bool { ready, filling := n.pools.Count(); return ready == 2 && filling == 0 })
		n.stop()
		<-n.ended
		if err := n.StopAll(t.Context(), "the node is purged"); err != nil {
			t.Fatal(err)
		}
		n.verify()
		if got := m.guests(); len(got) != 0 {
			t.Errorf("guests: %v", got)
		}
		for _, id := range ids {
			if got := n.state(id); got != "deleted: the node is purged" {
				t.Errorf("state: %s", got)
			}
		}
		if _, err := n.Create(t.Context(), request()); err == nil {
			t.Error("created after Run had returned")
		}
		n.verify()
	})
}

// TestStorm kills the node's process repeatedly while clients create and kill sandboxes. No acknowledged operation may be lost, and nothing
// may leak.
func TestStorm(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		m.cfg.WarmMin, m.cfg.WarmMax = 1, 3
		m.host.SetLatency(5 * time.Millisecond)
		var mu sync.Mutex
		acked := map[types.SandboxID]string{}
		for round := range 6 {
			n := m.boot()
			ctx, cancel := context.WithCancel(t.Context())
			var wg sync.WaitGroup
			for c := range 4 {
				wg.Go(func() {
					for i := 0; ctx.Err() == nil; i++ {
						resp, err := n.Create(ctx, request())
						if err != nil {
							continue
						}
						id := types.SandboxID(resp.GetSandbox().GetId())
						mu.Lock()
						acked[id] = "running"
						mu.Unlock()
						if (i+c)%2 == 0 && n.kill(id) == nil {
							mu.Lock()
							acked[id] = "deleted: killed"
							mu.Unlock()
						}
						retry.Wait(ctx, time.Millisecond)
					}
				})
			}
			advanceClock(time.Duration(20+7*round) * time.Millisecond)
			// Simulate a crash: from here on, no cleanup affects the host or the journal.
			if err := n.jour.Close(); err != nil {
				t.Error(err)
			}
			cancel()
			wg.Wait()
			n.down()
		}
		n := m.boot()
		advanceClock(time.Second) // for the pool
		n.verify()
		for id, want := range acked {
			if got := n.state(id); got != want {
				t.Errorf("sandbox %s: %q, acknowledged was %q", id, got, want)
			}
		}
		if len(acked) < 20 {
			t.Errorf("only %d creates were acknowledged, want at least 20", len(acked))
		}
	})
}

// TestUnreferencedImageIsDeleted cleans up an image whose build crashed before recording it.
func TestUnreferencedImageIsDeleted(t *testing.T) {
	bubble(t, func(m *testHost) {
		kept, left := m.images.add("one"), m.images.add("composed")
		left.Base = kept.Digest
		m.images.have[left.Digest] = left
		m.boot()
		if _, err := m.images.Path(left.Digest); !isNotFound(err) {
			m.t.Errorf("unreferenced image: %v; want it deleted", err)
		}
		if _, err := m.images.Path(kept.Digest); err != nil {
			m.t.Error(err)
		}
	})
}
