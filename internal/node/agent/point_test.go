package agent

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

func every(interval string) func(*agentv1.CreateRequest) {
	return func(r *agentv1.CreateRequest) { r.Metadata[types.KeyCheckpointEvery], r.Timeout = interval, nil }
}

func withoutTimeout(r *agentv1.ResumeRequest) { r.Timeout = nil }

func asServer(r *agentv1.ResumeRequest) { r.Interrupted = true }

func (n *node) sandbox(id types.SandboxID) types.Sandbox {
	n.m.t.Helper()
	in, ok := n.get(id)
	if !ok {
		n.m.t.Fatalf("no sandbox %s", id)
	}
	return in.record().Sandbox
}

// cycle pauses a sandbox with the contents "saved/saved", resumes it, and changes them. It returns the time of the pause.
func (n *node) cycle(id types.SandboxID) time.Time {
	n.m.t.Helper()
	n.m.put(id, "saved", "saved")
	n.m.check(n.pauseIt(id, kindMemory))
	at := n.sandbox(id).PausedAt
	advanceClock(time.Second)
	_, err := n.resumeIt(id, withoutTimeout)
	n.m.check(err)
	n.m.put(id, "later", "later")
	return at
}

// cutPower kills the node and its guests, and boots it again.
func (n *node) cutPower() *node {
	n.m.t.Helper()
	n.down()
	for _, id := range n.m.guests() {
		n.m.check(n.m.host.Crash(id))
	}
	n.m.net.wipe()
	next := n.m.boot()
	synctest.Wait()
	return next
}

func TestPowerLossReturnsToTheLastPause(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		id := n.create(func(r *agentv1.CreateRequest) { r.AutoPause = true })
		pausedAt := n.cycle(id)
		for range 2 { // the point keeps its time
			n = n.cutPower()
			if b := n.sandbox(id); b.State != types.StatePaused || !b.Interrupted || !b.RecoveredFrom.Equal(pausedAt) || !strings.Contains(b.Reason, pausedAt.Format(time.RFC3339)) {
				t.Fatalf("after the power loss: %+v; want it interrupted at the point of %v", b, pausedAt)
			}
			advanceClock(time.Second)
			_, err := n.resumeIt(id, asServer)
			m.check(err)
			if got := m.guestContents(id); got != "saved/saved" {
				t.Errorf("contents %q; want those of the pause", got)
			}
			n.verify()
		}
		synctest.Wait()
		if got, want := m.server.types(id), "created started paused resumed recovered resumed recovered resumed"; got != want {
			t.Errorf("reported %q; want %q", got, want)
		}
	})
}

func TestLostSandboxIsRecoverableForADay(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		recovered, expired, killed, never := n.create(), n.create(), n.create(), n.create(func(r *agentv1.CreateRequest) { r.AutoPause = true })
		for _, id := range []types.SandboxID{recovered, expired, killed} {
			n.cycle(id)
		}
		n = n.cutPower()
		_ = n.kill(killed) // it reports that the sandbox has already ended
		recoverIt := func(id types.SandboxID) error {
			_, err := n.RecoverSandbox(t.Context(), &agentv1.RecoverSandboxRequest{Id: string(id)})
			return err
		}
		if err := recoverIt(killed); !errors.Is(err, errdefs.ErrNotFound) {
			t.Errorf("recovery of a killed sandbox: %v", err)
		}
		if err := recoverIt(never); !errors.Is(err, errdefs.ErrConflict) {
			t.Errorf("recovery without a point: %v", err)
		}
		n.down()
		advanceClock(types.RecoveryPeriod - time.Minute)
		n = m.boot()
		if b := n.sandbox(recovered); !b.Recoverable() {
			t.Fatalf("before the day is over: %+v", b)
		}
		m.check(recoverIt(recovered))
		_, err := n.resumeIt(recovered, withoutTimeout)
		m.check(err)
		advanceClock(2 * time.Minute)
		synctest.Wait()
		if got := m.guestContents(recovered); got != "saved/saved" {
			t.Errorf("contents %q; want those of the pause", got)
		}
		if got := m.server.types(expired); !strings.HasSuffix(got, "lost recovery_expired") || len(n.pauses()) != 1 {
			t.Errorf("after a day: reported %q, with the checkpoints %v", got, n.pauses())
		}
		n.verify()
	})
}

func TestPeriodicPoints(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		id, plain := n.create(every("1m")), n.create()
		conn, err := n.DialGuest(t.Context(), id, 80)
		m.check(err)
		for _, contents := range []string{"first", "second"} {
			m.put(id, contents, contents)
			advanceClock(61 * time.Second)
		}
		synctest.Wait()
		if in, _ := n.get(id); !in.connected() {
			t.Error("a recovery point closed a connection")
		}
		m.check(conn.Close())
		if got := m.server.types(id) + "|" + m.server.types(plain); got != "created started checkpointed checkpointed|created started" || len(n.pauses()) != 1 {
			t.Errorf("reported %q, with the checkpoints %v; want two points, and only the last retained", got, n.pauses())
		}

		m.host.OnSave(func(types.SandboxID, engine.SaveSpec) error { return errors.New("no luck") })
		m.put(id, "unsaved", "unsaved")
		advanceClock(5 * time.Minute)
		if got := m.server.types(id); strings.Count(got, "checkpoint_failed") != 1 {
			t.Errorf("reported %q; want one failure", got)
		}
		m.host.OnSave(nil)
		n = n.cutPower()
		_, err = n.resumeIt(id, asServer)
		m.check(err)
		if got := m.guestContents(id); got != "second/second" {
			t.Errorf("contents %q; want those of the last successful point", got)
		}
		m.check(n.kill(id))
		if left := n.pauses(); len(left) > 0 {
			t.Errorf("left after the kill: %v", left)
		}
	})
}

func TestCrashLoopEnds(t *testing.T) {
	bubble(t, func(m *testHost) {
		n := m.boot()
		id := n.create(every("1h"))
		n.cycle(id)
		for _, want := range []types.SandboxState{types.StatePaused, types.StateFailed} {
			_, err := n.resumeIt(id, asServer)
			m.check(err)
			m.check(m.host.OOM(id))
			synctest.Wait()
			if b := n.sandbox(id); b.State != want || want == types.StateFailed && !b.Recoverable() {
				m.t.Fatalf("after a crash: %+v; want it %s", b, want)
			}
		}
		n.verify()
	})
}

// failingStop is an engine whose Stop fails on request.
type failingStop struct {
	engine.Engine
	fail *bool
}

func (e failingStop) Stop(ctx context.Context, id types.SandboxID) error {
	if *e.fail {
		return errors.New("busy")
	}
	return e.Engine.Stop(ctx, id)
}

// TestKillOverridesARecovery kills a sandbox while the node retries the cleanup of its dead guest.
func TestKillOverridesARecovery(t *testing.T) {
	bubble(t, func(m *testHost) {
		fail := false
		m.engine = func(e engine.Engine) engine.Engine { return failingStop{e, &fail} }
		n := m.boot()
		id := n.create(every("1h"))
		n.cycle(id)
		synctest.Wait()
		fail = true
		m.check(m.host.OOM(id))
		synctest.Wait()
		fail = false
		m.check(n.kill(id))
		if b := n.sandbox(id); b.State != types.StateDeleted || len(n.pauses()) > 0 {
			m.t.Errorf("after the kill: %s, with the checkpoints %v", b.State, n.pauses())
		}
	})
}

func TestLiveMoveSavesANewPoint(t *testing.T) {
	bubbles(t, func(m, other *testHost) {
		from, to := m.boot(), other.boot()
		id := from.create()
		from.cycle(id)
		from.move(to, id)
		advanceClock(time.Second)
		synctest.Wait()
		if b := to.sandbox(id); !b.RecoveryPoint.Exists() || len(from.pauses()) > 0 {
			m.t.Errorf("after the move: the target has %+v, and the source %v", b.RecoveryPoint, from.pauses())
		}
		to.verify()
	})
}

func TestInterruptedSandboxKeepsItsTimeLeft(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		id, stays := n.create(func(r *agentv1.CreateRequest) { r.Timeout = durationpb.New(10 * time.Minute) }), n.create()
		advanceClock(4 * time.Minute)
		n.SaveForShutdown(t.Context(), true)
		advanceClock(time.Hour)
		n = n.cutPower()
		m.check(n.pauseIt(stays, kindMemory))
		for _, one := range []types.SandboxID{id, stays} {
			_, err := n.resumeIt(one, asServer)
			m.check(err)
		}
		if b := n.sandbox(id); b.State != types.StateRunning || time.Until(b.EndAt).Round(time.Second) != 6*time.Minute || b.Timeout != 10*time.Minute || b.Interrupted {
			t.Errorf("after the reboot: %+v; want it running for another 6 minutes", b)
		}
		if b := n.sandbox(stays); b.State != types.StatePaused {
			t.Errorf("the sandbox that its user paused is %s", b.State)
		}
	})
}

// TestRestartThawsAnInterruptedSave kills the daemon while a recovery point or a snapshot has the guest frozen.
func TestRestartThawsAnInterruptedSave(t *testing.T) {
	bubble(t, func(m *testHost) {
		n := m.boot()
		id := n.create()
		_, err := n.guests.engine.Save(m.t.Context(), id, engine.SaveSpec{Dir: m.t.TempDir(), Kind: engine.SaveMemory, Hold: true})
		m.check(err)
		n.down()
		n = m.boot()
		if got := n.state(id); got != "running" || m.host.Frozen(id) {
			m.t.Errorf("after the restart: %s, frozen: %t", got, m.host.Frozen(id))
		}
	})
}

func TestFailedRecoveryShowsItsCause(t *testing.T) {
	bubble(t, func(m *testHost) {
		n := m.boot()
		id := n.create(func(r *agentv1.CreateRequest) { r.AutoPause = true })
		n.cycle(id)
		n = n.cutPower()
		for range 2 {
			m.net.mu.Lock()
			m.net.failNext = errors.New("no link")
			m.net.mu.Unlock()
			if _, err := n.resumeIt(id, asServer); err == nil {
				m.t.Fatal("the resume succeeded without a network")
			}
		}
		if b := n.sandbox(id); strings.Count(b.Reason, "its resume failed") != 1 || !strings.HasPrefix(b.Reason, "returned to its recovery point") {
			m.t.Errorf("got the reason %q; want the recovery and the last failure", b.Reason)
		}
	})
}

func TestDamagedPointIsNotResumed(t *testing.T) {
	bubble(t, func(m *testHost) {
		n := m.boot()
		id := n.create(func(r *agentv1.CreateRequest) { r.AutoPause = true })
		n.cycle(id)
		point := n.sandbox(id).RecoveryPoint.Checkpoint
		advanceClock(5 * time.Minute) // the node stores the checksums
		held, err := n.saves.Hold(point)
		m.check(err)
		f, err := os.OpenFile(filepath.Join(held.Dir, held.Manifest.Names()[0]), os.O_WRONLY, 0)
		m.check(err)
		_, err = f.WriteString("rot")
		m.check(errors.Join(err, f.Close()))
		held.Release()

		n = n.cutPower()
		advanceClock(time.Minute)
		if b := n.sandbox(id); b.State != types.StatePaused || b.Interrupted || b.Checkpoint != point || !strings.Contains(b.Reason, "damaged") {
			m.t.Errorf("after the power loss: %+v; want it paused at its only copy, with the damage in its reason", b)
		}
	})
}
