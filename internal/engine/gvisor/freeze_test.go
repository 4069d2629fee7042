package gvisor

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/sentryproto"
)

// isIdle reports whether an otherwise busy guest used almost no CPU time during a short wait. A frozen sentry still does occasional
// background work, so callers must poll.
func isIdle(t *testing.T, e *Engine, id types.SandboxID) bool {
	t.Helper()
	cpu := func() time.Duration {
		s, err := e.Stats(testContext(t), id)
		if err != nil {
			t.Fatal(err)
		}
		return s.CPUTime
	}
	before := cpu()
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	<-ctx.Done()
	return cpu()-before < 10*time.Millisecond
}

func TestHold(t *testing.T) {
	p := newTestEnv(t)
	e := p.open(t)
	s, w := p.servingIn(t, e, 0)
	w.ask(t, "tick /tmp/ticks")
	for _, kind := range []engine.SaveKind{engine.SaveMemory, engine.SaveFiles, engine.SaveLayer} {
		dir, _ := p.save(t, e, s.ID, engine.SaveSpec{Kind: kind, Hold: true})
		await(t, string(kind)+": the guest stands still", func() bool { return isIdle(t, e, s.ID) })
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
		if _, err := e.Wait(ctx, s.ID); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("%s: wait: %v", kind, err)
		}
		cancel()
		if kind == engine.SaveMemory { // the checkpoint can be restored
			_, w := p.startRestored(t, e, s, dir, 1)
			before := w.ask(t, "sum /tmp/ticks")
			await(t, "the copy to continue", func() bool { return w.ask(t, "sum /tmp/ticks") != before })
		}
		other := p.open(t) // second Engine, as after a restart
		for range 2 {      // Thaw is idempotent
			if err := other.Thaw(testContext(t), s.ID); err != nil {
				t.Fatal(err)
			}
		}
		if got := w.ask(t, "host"); got != "box-1" {
			t.Errorf("%s: after thaw: %s", kind, got)
		}
		before := w.ask(t, "sum /tmp/ticks")
		await(t, string(kind)+": the guest goes on", func() bool { return w.ask(t, "sum /tmp/ticks") != before })
	}
	p.save(t, e, s.ID, engine.SaveSpec{Kind: engine.SaveMemory, Hold: true})
	p.save(t, e, s.ID, engine.SaveSpec{Kind: engine.SaveMemory, Hold: true}) // already frozen
	p.save(t, e, s.ID, engine.SaveSpec{Kind: engine.SaveMemory})
	if got := w.ask(t, "host"); got != "box-1" {
		t.Errorf("after a save without hold: %s", got)
	}
	p.save(t, e, s.ID, engine.SaveSpec{Kind: engine.SaveMemory, Hold: true})
	if err := e.Stop(testContext(t), s.ID); err != nil {
		t.Fatal(err)
	}
}

// TestUnknownFreezeState checks that the engine detects whether a guest is frozen when a killed process did not record it.
func TestUnknownFreezeState(t *testing.T) {
	p := newTestEnv(t)
	e := p.open(t)
	s, w := p.servingIn(t, e, 0)
	g, err := e.guests.Find(s.ID)
	if err != nil {
		t.Fatal(err)
	}
	if err := g.writeFreezeState(stateUnknown); err != nil {
		t.Fatal(err)
	}
	if still, err := e.isFrozen(testContext(t), g); err != nil || still {
		t.Fatalf("a running guest: got %t, %v", still, err)
	}
	wantPaused := func(want bool) {
		t.Helper()
		var reported bool
		inferred, err := e.inferFrozen(testContext(t), g)
		if err = errors.Join(err, e.call(testContext(t), g, sentryproto.CallIsPaused, &reported)); err != nil || reported != want || inferred != want {
			t.Fatalf("reported %t, inferred %t, %v; want %t", reported, inferred, err, want)
		}
	}
	wantPaused(false)
	if got := w.ask(t, "host"); got != "box-1" {
		t.Error(got)
	}
	if err := e.freeze(testContext(t), g); err != nil {
		t.Fatal(err)
	}
	if err := g.writeFreezeState(stateUnknown); err != nil {
		t.Fatal(err)
	}
	if still, err := e.isFrozen(testContext(t), g); err != nil || !still {
		t.Fatalf("a frozen guest: got %t, %v", still, err)
	}
	wantPaused(true)
	if err := g.writeFreezeState(stateUnknown); err != nil {
		t.Fatal(err)
	}
	if err := p.open(t).Thaw(testContext(t), s.ID); err != nil {
		t.Fatal(err)
	}
	if got := w.ask(t, "host"); got != "box-1" {
		t.Error(got)
	}
}

// TestSaveKilled kills the saving process at random times. The guest must survive, and resume after Thaw.
func TestSaveKilled(t *testing.T) {
	disks(t, func(t *testing.T, p testEnv, _ bool) {
		t.Helper()
		e := p.open(t)
		s, w := p.servingIn(t, e, 0)
		w.ask(t, "write /tmp/a 33554432")
		w.ask(t, "alloc 33554432")
		w.ask(t, "tick /tmp/ticks")
		for i, kind := range []engine.SaveKind{engine.SaveMemory, engine.SaveFiles, engine.SaveLayer, engine.SaveMemory} {
			for n := range 3 * *times {
				after := 10*time.Millisecond + rand.N(100*time.Millisecond)
				dir := filepath.Join(p.saves, fmt.Sprintf("%d-%d", i, n))
				if err := os.Mkdir(dir, 0o700); err != nil {
					t.Fatal(err)
				}
				runHelper(t, p, helperRequest{Save: &engine.SaveSpec{Kind: kind, Dir: dir, Hold: i%2 == 0}, ID: s.ID}, after)
				if err := p.open(t).Thaw(testContext(t), s.ID); err != nil {
					t.Fatalf("%s killed after %v: %v", kind, after, err)
				}
				before := w.ask(t, "sum /tmp/ticks")
				await(t, "the guest to resume", func() bool { return w.ask(t, "sum /tmp/ticks") != before })
			}
		}
		dir, _ := p.save(t, e, s.ID, engine.SaveSpec{Kind: engine.SaveMemory})
		_, w2 := p.startRestored(t, e, s, dir, 1)
		if got := w2.ask(t, "sum /tmp/a"); got != w.ask(t, "sum /tmp/a") {
			t.Errorf("got %s", got)
		}
	})
}

// TestSaveFails checks that a guest keeps running after a save fails to write.
func TestSaveFails(t *testing.T) {
	p := newTestEnv(t)
	e := p.open(t)
	s, w := p.servingIn(t, e, 0)
	w.ask(t, "alloc 67108864")
	small := t.TempDir()
	if err := unix.Mount("none", small, "tmpfs", 0, "size=8m"); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { // detached: the sentry holds files open until its garbage collector runs
		if err := unix.Unmount(small, unix.MNT_DETACH); err != nil {
			t.Error(err)
		}
	})
	for i, hold := range []bool{false, true} {
		dir := filepath.Join(small, strconv.Itoa(i))
		if err := os.Mkdir(dir, 0o700); err != nil {
			t.Fatal(err)
		}
		_, err := e.Save(testContext(t), s.ID, engine.SaveSpec{Kind: engine.SaveMemory, Dir: dir, Hold: hold})
		if !errors.Is(err, errdefs.ErrUnavailable) || !strings.Contains(err.Error(), "no space") {
			t.Errorf("full disk: got %v, want ErrUnavailable", err)
		}
		if got := w.ask(t, "host"); got != "box-1" {
			t.Error(got)
		}
		if err := e.Start(testContext(t), engine.Spec{
			ID: types.NewSandboxID("testno"), RootFS: s.RootFS, ScratchDir: s.ScratchDir, Limits: s.Limits, Checkpoint: dir,
		}); !errors.Is(err, errdefs.ErrInvalid) {
			t.Errorf("start from an incomplete checkpoint: got %v, want ErrInvalid", err)
		}
		if err := os.RemoveAll(dir); err != nil {
			t.Fatal(err)
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Millisecond)
	defer cancel()
	dir := t.TempDir()
	if _, err := e.Save(ctx, s.ID, engine.SaveSpec{Kind: engine.SaveMemory, Dir: dir, Hold: true}); err == nil {
		t.Error("a save that was cancelled: no error")
	}
	if got := w.ask(t, "host"); got != "box-1" {
		t.Error(got)
	}
}

func TestAllStopped(t *testing.T) {
	const (
		stopped = "goroutine 1 [sync.Cond.Wait, 2 minutes]:\nx/kernel.(*Task).doStop(0x1)\nx/kernel.(*Task).run(0x1, 0x2)\n"
		running = "goroutine 2 [chan receive]:\nx/kernel.(*Task).block(0x1)\nx/kernel.(*Task).run(0x1, 0x2)\n"
		woken   = "goroutine 2 [runnable]:\nsync.runtime_notifyListWait(0x1)\nx/kernel.(*Task).doStop(0x1)\nx/kernel.(*Task).run(0x1, 0x2)\n"
		other   = "goroutine 3 [running]:\nmain.main()\n"
	)
	for _, tt := range []struct {
		stacks string
		want   bool
	}{
		{stopped, true},
		{running, false},
		{woken, false},
		{other, false},
		{other + "\n" + stopped, true},
		{stopped + "\n" + running, false},
		{stopped + "\n" + woken, false},
		{"", false},
	} {
		if got := allStopped([]byte(tt.stacks)); got != tt.want {
			t.Errorf("got %t, want %t: %s", got, tt.want, fmt.Sprintf("%.200q", tt.stacks))
		}
	}
}
