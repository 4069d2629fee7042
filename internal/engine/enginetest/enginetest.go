// Package enginetest is the conformance suite for engine.Engine.
//
// It imports no engine. Run uses one Host per subtest. Subtests run serially, because an engine may use the real host.
package enginetest

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
)

const testTimeout = time.Minute

// Host is where the engine under test runs its guests. Each function may be called several times.
type Host struct {
	// Open returns an engine on the host. A second engine simulates a restarted daemon.
	Open func(t *testing.T) engine.Engine
	// IdleSpec returns a spec with a new ID for a guest that runs until it is stopped.
	IdleSpec func(t *testing.T) engine.Spec
	// ExitingSpec returns a spec with a new ID for a guest whose first process exits immediately with code.
	ExitingSpec func(t *testing.T, code int) engine.Spec
	// BrokenSpec returns a spec with a new ID that passes Spec.Check, but for which Start returns ErrInvalid.
	BrokenSpec func(t *testing.T) engine.Spec
	// StatefulSpec is like IdleSpec, but the guest supports Put and Get.
	StatefulSpec func(t *testing.T) engine.Spec
	// RestoreSpec returns a copy of spec for a new guest that starts from a checkpoint.
	RestoreSpec func(t *testing.T, spec engine.Spec, checkpoint string) engine.Spec
	// Put stores one string in a guest's memory and one in a file in its root. Get returns both.
	Put func(t *testing.T, spec engine.Spec, memory, file string)
	Get func(t *testing.T, spec engine.Spec) (memory, file string)
	// Write and Read access a file in one of a guest's mounts, from inside the guest.
	Write func(t *testing.T, spec engine.Spec, path, text string) error
	Read  func(t *testing.T, spec engine.Spec, path string) (string, error)
	// Age modifies a checkpoint as if another version of the engine had written it.
	Age func(t *testing.T, checkpoint string)
	// Leaked returns the names of resources, such as processes and files, that guests have left on the host.
	Leaked func(t *testing.T) []string
}

// Run tests an engine. The factory returns a new Host that cleans up after itself. Operations that the engine does not advertise must
// return ErrUnsupported.
func Run(t *testing.T, factory func(t *testing.T) Host) {
	t.Helper()
	for _, c := range []struct {
		name string
		run  func(*testing.T, Host)
	}{
		{"Lacks", testUnsupported},
		{"Caps", testCaps},
		{"Lifecycle", testLifecycle},
		{"ExitCode", testExitCode},
		{"WaitersShareOneExit", testWaiters},
		{"WaitEndsWithContext", testWaitContext},
		{"StopIsIdempotent", testStopTwice},
		{"DuplicateIsConflict", testDuplicate},
		{"UnknownIsNotFound", testUnknown},
		{"InvalidSpec", testInvalid},
		{"BrokenSpec", testBroken},
		{"EndedGuestRemainsUntilStopped", testExitedGuest},
		{"RestartAdopts", testRestart},
		{"RestartFindsRemains", testRestartRemains},
		{"CancelledStartLeavesNothing", testCancel},
		{"ManyAtOnce", testMany},
		{"Stats", testStats},
		{"SaveMemory", with("save_memory", testSaveMemory)},
		{"SaveGenerations", with("save_memory", testSaveGenerations)},
		{"SaveFiles", testSaveFiles},
		{"SaveLayer", with("save_layer", testSaveLayer)},
		{"Hold", testHold},
		{"Freeze", testFreeze},
		{"Stream", with("save_memory", testStream)},
		{"StreamBreaksOff", with("save_memory", testStreamInterrupted)},
		{"SaveRefuses", testSaveRefuses},
		{"CheckpointRefused", testCheckpointRefused},
		{"Mounts", with("mounts", testMounts)},
		{"MountLater", testMountLater},
		{"Unmount", testUnmount},
	} {
		t.Run(c.name, func(t *testing.T) { c.run(t, factory(t)) })
	}
}

func testLifecycle(t *testing.T, m Host) {
	t.Helper()
	e, ctx, spec := m.Open(t), timeoutContext(t), m.IdleSpec(t)
	start(t, e, spec)
	wantList(t, e, map[types.SandboxID]bool{spec.ID: true})
	type result struct {
		exit engine.Exit
		err  error
	}
	ended := make(chan result, 1)
	go func() {
		exit, err := e.Wait(ctx, spec.ID)
		ended <- result{exit, err}
	}()
	stop(t, e, spec.ID)
	// Wait may have been called after the guest was gone.
	if r := <-ended; r.err == nil && (r.exit.Code != -1 || r.exit.OOM || r.exit.Reason == "" || r.exit.At.IsZero()) {
		t.Errorf("stopped guest: got %+v, want code -1 with a reason and a time", r.exit)
	} else if r.err != nil && !errors.Is(r.err, errdefs.ErrNotFound) {
		t.Errorf("wait: %v", r.err)
	}
	wantNoGuests(t, m, e)
}

func testExitCode(t *testing.T, m Host) {
	t.Helper()
	e := m.Open(t)
	for _, code := range []int{0, 1, 42} {
		spec := m.ExitingSpec(t, code)
		start(t, e, spec)
		if exit := wait(t, e, spec.ID); exit.Code != code || exit.OOM || exit.Reason == "" || exit.At.IsZero() {
			t.Errorf("got %+v, want code %d with a reason and a time", exit, code)
		}
		stop(t, e, spec.ID)
	}
	wantNoGuests(t, m, e)
}

func testWaiters(t *testing.T, m Host) {
	t.Helper()
	e, ctx, spec := m.Open(t), timeoutContext(t), m.ExitingSpec(t, 5)
	start(t, e, spec)
	const waiters = 4
	exits := make([]engine.Exit, waiters)
	var wg sync.WaitGroup
	for i := range exits {
		wg.Go(func() {
			var err error
			if exits[i], err = e.Wait(ctx, spec.ID); err != nil {
				t.Errorf("wait: %v", err)
			}
		})
	}
	wg.Wait()
	for _, x := range exits {
		if x != exits[0] || x.Code != 5 {
			t.Errorf("got %+v and %+v, want the same, with code 5", exits[0], x)
		}
	}
	stop(t, e, spec.ID)
}

func testWaitContext(t *testing.T, m Host) {
	t.Helper()
	e, spec := m.Open(t), m.IdleSpec(t)
	start(t, e, spec)
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
	defer cancel()
	if _, err := e.Wait(ctx, spec.ID); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("got %v, want DeadlineExceeded", err)
	}
	wantList(t, e, map[types.SandboxID]bool{spec.ID: true})
	stop(t, e, spec.ID)
}

func testStopTwice(t *testing.T, m Host) {
	t.Helper()
	e, spec := m.Open(t), m.IdleSpec(t)
	stop(t, e, spec.ID) // never started
	start(t, e, spec)
	stop(t, e, spec.ID)
	stop(t, e, spec.ID)
	start(t, e, spec) // the id is free again
	stop(t, e, spec.ID)
	wantNoGuests(t, m, e)
}

func testDuplicate(t *testing.T, m Host) {
	t.Helper()
	e, spec := m.Open(t), m.IdleSpec(t)
	start(t, e, spec)
	if err := e.Start(timeoutContext(t), spec); !errors.Is(err, errdefs.ErrConflict) {
		t.Errorf("second start: got %v, want ErrConflict", err)
	}
	wantList(t, e, map[types.SandboxID]bool{spec.ID: true})
	stop(t, e, spec.ID)
	wantNoGuests(t, m, e)
}

func testUnknown(t *testing.T, m Host) {
	t.Helper()
	e, ctx, id := m.Open(t), timeoutContext(t), m.IdleSpec(t).ID
	if _, err := e.Wait(ctx, id); !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("wait: got %v, want ErrNotFound", err)
	}
	if _, err := e.Stats(ctx, id); !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("stats: got %v, want ErrNotFound", err)
	}
	wantList(t, e, nil)
}

func testInvalid(t *testing.T, m Host) {
	t.Helper()
	e := m.Open(t)
	for name, change := range map[string]func(*engine.Spec){
		"id":     func(s *engine.Spec) { s.ID = "../escape" },
		"root":   func(s *engine.Spec) { s.RootFS = "relative" },
		"args":   func(s *engine.Spec) { s.Args = nil },
		"cpu":    func(s *engine.Spec) { s.Limits.MilliCPU = 0 },
		"memory": func(s *engine.Spec) { s.Limits.MemoryBytes = 1 },
		"disk":   func(s *engine.Spec) { s.Limits.DiskBytes = -1 },
	} {
		spec := m.IdleSpec(t)
		change(&spec)
		if err := e.Start(timeoutContext(t), spec); !errors.Is(err, errdefs.ErrInvalid) {
			t.Errorf("%s: got %v, want ErrInvalid", name, err)
		}
	}
	wantNoGuests(t, m, e)
}

func testBroken(t *testing.T, m Host) {
	t.Helper()
	e, spec := m.Open(t), m.BrokenSpec(t)
	if err := e.Start(timeoutContext(t), spec); !errors.Is(err, errdefs.ErrInvalid) {
		t.Errorf("got %v, want ErrInvalid", err)
	}
	wantNoGuests(t, m, e)
	good := m.IdleSpec(t)
	good.ID = spec.ID
	start(t, e, good)
	stop(t, e, good.ID)
}

func testExitedGuest(t *testing.T, m Host) {
	t.Helper()
	e, spec := m.Open(t), m.ExitingSpec(t, 3)
	start(t, e, spec)
	first := wait(t, e, spec.ID)
	wantList(t, e, map[types.SandboxID]bool{spec.ID: false})
	if again := wait(t, e, spec.ID); again != first {
		t.Errorf("second wait: got %+v, want %+v", again, first)
	}
	if err := e.Start(timeoutContext(t), spec); !errors.Is(err, errdefs.ErrConflict) {
		t.Errorf("start over remains: got %v, want ErrConflict", err)
	}
	stop(t, e, spec.ID)
	if _, err := e.Wait(timeoutContext(t), spec.ID); !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("wait after stop: got %v, want ErrNotFound", err)
	}
	wantNoGuests(t, m, e)
}

func testRestart(t *testing.T, m Host) {
	t.Helper()
	before, spec := m.Open(t), m.IdleSpec(t)
	start(t, before, spec)
	after := m.Open(t)
	wantList(t, after, map[types.SandboxID]bool{spec.ID: true})
	if err := after.Start(timeoutContext(t), spec); !errors.Is(err, errdefs.ErrConflict) {
		t.Errorf("start: got %v, want ErrConflict", err)
	}
	if _, err := after.Stats(timeoutContext(t), spec.ID); err != nil {
		t.Errorf("stats: %v", err)
	}
	stop(t, after, spec.ID)
	wantNoGuests(t, m, after)
}

func testRestartRemains(t *testing.T, m Host) {
	t.Helper()
	before, spec := m.Open(t), m.ExitingSpec(t, 9)
	start(t, before, spec)
	wait(t, before, spec.ID)
	after := m.Open(t)
	wantList(t, after, map[types.SandboxID]bool{spec.ID: false})
	if exit := wait(t, after, spec.ID); exit.Reason == "" {
		t.Errorf("got %+v, want a reason", exit)
	}
	stop(t, after, spec.ID)
	wantNoGuests(t, m, after)
}

func testCancel(t *testing.T, m Host) {
	t.Helper()
	e := m.Open(t)
	// Cancel before, during and possibly after each step.
	for _, d := range []time.Duration{0, time.Millisecond, 3 * time.Millisecond, 8 * time.Millisecond, 20 * time.Millisecond} {
		spec := m.IdleSpec(t)
		ctx, cancel := context.WithTimeout(t.Context(), d)
		err := e.Start(ctx, spec)
		cancel()
		switch {
		case err == nil:
			stop(t, e, spec.ID)
		case !errors.Is(err, context.DeadlineExceeded):
			t.Errorf("after %v: got %v, want DeadlineExceeded", d, err)
		}
		wantNoGuests(t, m, e)
	}
}

func testMany(t *testing.T, m Host) {
	t.Helper()
	e, ctx := m.Open(t), timeoutContext(t)
	want := map[types.SandboxID]bool{}
	var specs []engine.Spec
	for range 5 {
		s := m.IdleSpec(t)
		specs, want[s.ID] = append(specs, s), true
	}
	each := func(f func(engine.Spec) error) {
		var wg sync.WaitGroup
		for _, s := range specs {
			wg.Go(func() {
				if err := f(s); err != nil {
					t.Error(err)
				}
			})
		}
		wg.Wait()
	}
	each(func(s engine.Spec) error { return e.Start(ctx, s) })
	wantList(t, e, want)
	each(func(s engine.Spec) error { return e.Stop(ctx, s.ID) })
	wantNoGuests(t, m, e)
}

func testStats(t *testing.T, m Host) {
	t.Helper()
	e, spec := m.Open(t), m.IdleSpec(t)
	start(t, e, spec)
	s, err := e.Stats(timeoutContext(t), spec.ID)
	if err != nil {
		t.Fatal(err)
	}
	if s.Time.IsZero() || s.CPUTime < 0 || s.MemoryBytes <= 0 || s.CacheBytes < 0 || s.DiskBytes < 0 {
		t.Errorf("got %+v, want a time, some memory, and nothing negative", s)
	}
	stop(t, e, spec.ID)
}

// timeoutContext returns a context whose timeout catches a hanging engine.
func timeoutContext(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	t.Cleanup(cancel)
	return ctx
}

func start(t *testing.T, e engine.Engine, spec engine.Spec) {
	t.Helper()
	if err := e.Start(timeoutContext(t), spec); err != nil {
		t.Fatalf("start: %v", err)
	}
}

func stop(t *testing.T, e engine.Engine, id types.SandboxID) {
	t.Helper()
	if err := e.Stop(timeoutContext(t), id); err != nil {
		t.Fatalf("stop: %v", err)
	}
}

func wait(t *testing.T, e engine.Engine, id types.SandboxID) engine.Exit {
	t.Helper()
	exit, err := e.Wait(timeoutContext(t), id)
	if err != nil {
		t.Fatalf("wait: %v", err)
	}
	return exit
}

// wantList checks which guests exist and whether they are running.
func wantList(t *testing.T, e engine.Engine, want map[types.SandboxID]bool) {
	t.Helper()
	list, err := e.List(timeoutContext(t))
	if err != nil {
		t.Fatalf("list: %v", err)
	}
	for _, g := range list {
		running, known := want[g.ID]
		if !known || running != g.Running || (g.PID > 0) != g.Running {
			t.Errorf("list: got %+v, want %v", g, want)
		}
	}
	if len(list) != len(want) {
		t.Errorf("list: got %d guests, want %d", len(list), len(want))
	}
}

// wantNoGuests checks that no guest exists and none has leaked resources.
func wantNoGuests(t *testing.T, m Host, e engine.Engine) {
	t.Helper()
	wantList(t, e, nil)
	for _, what := range m.Leaked(t) {
		t.Errorf("leaked on the host: %s", what)
	}
}
