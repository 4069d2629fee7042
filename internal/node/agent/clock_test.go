package agent

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

func TestClockStep(t *testing.T) {
	start := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	c := clock{wall: start}
	for _, at := range []struct{ wall, mono, want time.Duration }{
		{time.Minute, time.Minute, 0},
		{2*time.Minute + time.Second, 2 * time.Minute, 0}, // slewed
		{time.Hour + 3*time.Minute + time.Second, 3 * time.Minute, time.Hour},
		{time.Hour + 4*time.Minute, 4 * time.Minute, 0},
		{5 * time.Minute, 5 * time.Minute, -time.Hour},
	} {
		if got := c.step(start.Add(at.wall), at.mono); got.Round(2*time.Second) != at.want {
			t.Errorf("wall %v, monotonic %v: step %v, want %v", at.wall, at.mono, got, at.want)
		}
	}
}

// set simulates a step of the node's wall clock. The clocks in a synctest bubble cannot diverge.
func (n *node) set(by time.Duration) {
	n.setUnnoticed(by)
	n.wakeReconciler()
	synctest.Wait()
}

// setUnnoticed is set without waking the reconciler.
func (n *node) setUnnoticed(by time.Duration) {
	n.clock.lock <- struct{}{}
	read := n.clock.read
	n.clock.read = func() (time.Time, time.Duration) {
		wall, mono := read()
		return wall.Add(by), mono
	}
	<-n.clock.lock
}

// TestClockStepPreservesTimeouts checks that a clock step does not change how long sandboxes live.
func TestClockStepPreservesTimeouts(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		brief := n.create(func(r *agentv1.CreateRequest) { r.Timeout = durationpb.New(time.Minute) })
		forever := n.create(func(r *agentv1.CreateRequest) { r.Timeout = nil })
		in, _ := n.get(brief)
		end := in.record().EndAt
		n.set(time.Hour)
		if got := in.record().EndAt; !got.Equal(end.Add(time.Hour)) {
			t.Errorf("the expiry moved from %v to %v, want an hour later", end, got)
		}
		n.set(-time.Hour)
		advanceClock(2 * time.Minute)
		if got := n.state(brief); got != "deleted: timeout" {
			t.Errorf("state after the timeout: %s", got)
		}
		if got := n.state(forever); got != "running" {
			t.Errorf("state of the sandbox without a timeout: %s", got)
		}
		n.verify()
	})
}

// TestClockStepWhileDown checks the same for a step while the node's process was down.
func TestClockStepWhileDown(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		brief := n.create(func(r *agentv1.CreateRequest) { r.Timeout = durationpb.New(time.Minute) })
		in, _ := n.get(brief)
		r := in.record()
		// The clock was an hour ahead when the sandbox was created, and has been corrected since.
		r.EndAt, r.Clock.Ahead = r.EndAt.Add(time.Hour), r.Clock.Ahead+time.Hour
		in.set(&r)
		if _, err := n.jour.Put(t.Context(), r); err != nil {
			t.Fatal(err)
		}
		end := r.EndAt.Add(-time.Hour)
		n.down()
		n = m.boot()
		if in, _ = n.get(brief); !in.record().EndAt.Equal(end) {
			t.Errorf("expiry is %v, want %v", in.record().EndAt, end)
		}
		n.verify()
	})
}

// A timeout follows the clock even if the journal cannot be written.
func TestClockStepOnFullDisk(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		id := n.create(func(r *agentv1.CreateRequest) { r.Timeout = durationpb.New(time.Minute) })
		in, _ := n.get(id)
		end := in.record().EndAt
		if err := n.jour.Close(); err != nil {
			t.Fatal(err)
		}
		n.set(time.Hour)
		if got := in.record().EndAt; !got.Equal(end.Add(time.Hour)) {
			t.Errorf("the expiry moved from %v to %v, want an hour later", end, got)
		}
		if _, err := n.Kill(t.Context(), &agentv1.KillRequest{Id: string(id), TimedOut: true}); !errors.Is(err, errdefs.ErrConflict) {
			t.Errorf("timeout kill before the expiry: %v", err)
		}
	})
}

// A step that is detected during an operation does not shift a timeout that was set after the step.
func TestClockStepDuringOperation(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		id := n.create(func(r *agentv1.CreateRequest) { r.Timeout = durationpb.New(time.Minute) })
		in, _ := n.get(id)
		if err := in.lock(t.Context(), opUpdate); err != nil {
			t.Fatal(err)
		}
		n.set(time.Hour)
		r := in.record()
		r.EndAt = now().Add(time.Hour + 5*time.Minute) // by the clock that is an hour ahead
		r.Generation++
		if err := n.put(t.Context(), in, r); err != nil {
			t.Fatal(err)
		}
		n.release(in)
		synctest.Wait()
		if got := in.record().EndAt; !got.Equal(r.EndAt) {
			t.Errorf("expiry is %v, want %v", got, r.EndAt)
		}
	})
}

// TestExpiryUsesNodeClock checks that the node rejects an expiry that is not due by its own clock.
func TestExpiryUsesNodeClock(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		id := n.create(func(r *agentv1.CreateRequest) { r.Timeout = durationpb.New(time.Minute) })
		in, _ := n.get(id)
		generation := in.record().Generation
		kill := func() error {
			_, err := n.Kill(t.Context(), &agentv1.KillRequest{Id: string(id), TimedOut: true, Generation: generation})
			return err
		}
		pause := func() error {
			_, err := n.Pause(t.Context(), &agentv1.PauseRequest{Id: string(id), TimedOut: true, Generation: generation})
			return err
		}
		for _, err := range []error{kill(), pause()} {
			if !errors.Is(err, errdefs.ErrConflict) {
				t.Errorf("got %v, want a conflict", err)
			}
		}
		if got := n.state(id); got != "running" {
			t.Errorf("state before the expiry: %s", got)
		}
		advanceClock(time.Minute - time.Second)
		if err := kill(); err != nil {
			t.Error(err)
		}
		n.verify()
	})
}

// A sandbox that moves to a host with a different clock keeps its remaining time.
func TestMoveWithClockSkew(t *testing.T) {
	bubbles(t, func(m, other *testHost) {
		t := m.t
		n, to := m.boot(), other.boot()
		id := n.create()
		end := n.end(id)
		p, err := n.detach(id)
		m.check(err)
		p.Sandbox.EndAt = wire.TimeToWire(end.Add(time.Hour)) // by a clock that is ahead
		m.check(to.receive(p, p.GetSandbox().GetGeneration()+1))
		m.check(to.activate(id, p.GetSandbox().GetGeneration()+1))
		if got := to.end(id); !got.Equal(end) {
			t.Errorf("expiry is %v, want %v", got, end)
		}
	})
}

// The request that detects a step can be canceled while it waits for a busy sandbox. The step must still apply.
func TestClockStepDuringCanceledRequest(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		id := n.create(func(r *agentv1.CreateRequest) { r.Timeout = durationpb.New(time.Minute) })
		in, _ := n.get(id)
		end := in.record().EndAt
		if err := in.lock(t.Context(), opUpdate); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		n.setUnnoticed(time.Hour)
		ctx, cancel := context.WithCancel(t.Context())
		go n.syncClock(ctx)
		synctest.Wait()
		cancel()
		synctest.Wait()
		n.release(in)
		synctest.Wait()
		if got := in.record().EndAt; !got.Equal(end.Add(time.Hour)) {
			t.Errorf("the expiry moved from %v to %v, want an hour later", end, got)
		}
	})
}
