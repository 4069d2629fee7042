package agent

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
)

// stoppage is a reason for not running. It lasts until relieve, after which the sandbox must reach the state then.
type stoppage struct {
	cause   types.Cause
	then    types.SandboxState
	options []option
	begin   func(w *world, id types.SandboxID)
}

// withoutStarts keeps a sandbox in a pause that would otherwise end at once.
func withoutStarts(begin func(w *world, id types.SandboxID)) func(*world, types.SandboxID) {
	return func(w *world, id types.SandboxID) {
		w.noStarts.Store(true)
		begin(w, id)
	}
}

// exhaust has a sandbox use up the disk or the memory of its host.
func (w *world) exhaust(id types.SandboxID, use engine.Stats) {
	h := w.home(id)
	w.pass(6 * time.Second)
	w.check(h.m.host.SetUsage(id, use))
	h.levels.disk.Store(1200 - use.DiskBytes/mib + use.MemoryBytes/mib)
	h.levels.memory.Store(1200 - use.MemoryBytes/mib)
	w.pass(5 * time.Second)
}

func (w *world) relieve() {
	w.noStarts.Store(false)
	for _, h := range w.hosts {
		h.levels.disk.Store(9000)
		h.levels.memory.Store(9000)
	}
}

func stoppages() map[string]stoppage {
	const running, paused, failed = types.StateRunning, types.StatePaused, types.StateFailed
	auto, volume := []option{withAutoPause}, []option{withVolume}
	return map[string]stoppage{
		"pause": {types.CauseRequest, paused, nil, func(w *world, id types.SandboxID) { w.check(w.pause(id)) }},
		"timeout": {types.CauseTimeout, paused, auto, func(w *world, id types.SandboxID) {
			_, err := w.Sandboxes.SetTimeout(w.t.Context(), id, 0)
			w.check(err)
		}},
		"shutdown": {types.CauseShutdown, running, nil, withoutStarts(func(w *world, id types.SandboxID) { w.reboot(w.home(id)) })},
		"evacuation": {types.CauseEvacuation, running, nil, withoutStarts(func(w *world, id types.SandboxID) {
			_, _, err := w.Nodes.Evacuate(w.t.Context(), w.home(id).cfg.Name, 0)
			w.check(err)
		})},
		"low memory": {types.CauseLowMemory, running, nil, func(w *world, id types.SandboxID) { w.exhaust(id, engine.Stats{MemoryBytes: 900 * mib}) }},
		"freeze":     {types.CauseLowDisk, running, nil, func(w *world, id types.SandboxID) { w.exhaust(id, engine.Stats{DiskBytes: 900 * mib}) }},
		"drain":      {types.CauseMove, running, volume, withoutStarts(func(w *world, id types.SandboxID) { w.drain(w.home(id)) })},
		"restart":    {types.CauseRestart, running, nil, withoutStarts(func(w *world, id types.SandboxID) { _ = w.restart(id) })},
		"recovery":   {types.CauseRecovery, running, auto, withoutStarts((*world).crashGuest)},
		"crash":      {types.CauseCrash, failed, volume, (*world).crashGuest},
		"second crash": {types.CauseCrash, failed, auto, func(w *world, id types.SandboxID) {
			w.crashGuest(id)
			w.crashGuest(id)
		}},
		"power loss": {types.CauseHostFailure, types.StateLost, nil, func(w *world, id types.SandboxID) {
			w.cutPower(w.home(id))
			w.startDaemon(w.home(id))
		}},
	}
}

// operation acts on a sandbox that would reach the state then, and returns the state that it must reach now.
type operation func(w *world, id types.SandboxID, then types.SandboxState) types.SandboxState

// requested is an operation that only an ended sandbox rejects. An empty result means that it leaves the state alone.
func requested(result types.SandboxState, send func(*world, types.SandboxID) error) operation {
	return func(w *world, id types.SandboxID, then types.SandboxState) types.SandboxState {
		if result != types.StatePaused {
			w.relieve()
			w.pass(2 * time.Second)
		}
		switch err := send(w, id); {
		case then.Ended() && errors.Is(err, errdefs.ErrNotFound), then == types.StatePaused && errors.Is(err, sandboxes.ErrAlreadyPaused):
			return then
		case then.Ended() || err != nil:
			w.t.Fatalf("the request returned %v", err)
		case result == types.StateRunning:
			w.ran[id] = 0
		case result == "":
			return then
		}
		return result
	}
}

// maintenance is an operation on the sandbox's host, which must not change its state.
func maintenance(do func(w *world, h *member, id types.SandboxID)) operation {
	return func(w *world, id types.SandboxID, then types.SandboxState) types.SandboxState {
		do(w, w.home(id), id)
		return then
	}
}

func operations() map[string]operation {
	return map[string]operation{
		"wait":    maintenance(func(w *world, _ *member, _ types.SandboxID) { w.pass(15 * time.Second) }),
		"pause":   requested(types.StatePaused, (*world).pause),
		"resume":  requested(types.StateRunning, (*world).resume),
		"restart": requested("", (*world).restart),
		"fork": func(w *world, id types.SandboxID, then types.SandboxState) types.SandboxState {
			w.relieve()
			w.awaitState(id, then)
			result := make(chan error, 1)
			w.requests.Go(func() { result <- w.fork(id) })
			w.await("the fork", func() bool { return len(result) > 0 })
			if err := <-result; (err == nil) != (then == types.StateRunning && len(w.box(id).Volumes) == 0) { // a volume has one writer
				w.t.Errorf("the fork returned %v", err)
			}
			return then
		},
		"reboot": maintenance(func(w *world, h *member, _ types.SandboxID) { w.reboot(h) }),
		"kill": func(w *world, id types.SandboxID, _ types.SandboxState) types.SandboxState {
			w.check(w.Sandboxes.Kill(w.t.Context(), id))
			return types.StateDeleted
		},
		"drain and remove": maintenance(func(w *world, h *member, id types.SandboxID) {
			if w.drain(h); w.home(id) == h {
				w.t.Error("the sandbox is still on the drained node")
			}
			w.remove(h)
		}),
		"evacuate and remove": maintenance(func(w *world, h *member, id types.SandboxID) {
			_, resp, err := w.Nodes.Evacuate(w.t.Context(), h.cfg.Name, 0)
			w.check(err)
			tied := len(w.box(id).Volumes)
			if slices.Contains(resp.GetSandboxIds(), string(id)) != (tied == 0) || len(resp.GetRemaining()) != 2*tied {
				w.t.Fatalf("with %d volumes, the evacuation returned %v", tied, resp)
			}
			if tied > 0 {
				w.check(w.uncordon(h))
				return
			}
			w.cutPower(h)
			w.awaitDown(h)
			w.remove(h)
		}),
	}
}

func crashes() map[string]func(*world) {
	return map[string]func(*world){
		"none": func(*world) {}, "server": (*world).crashServer,
		"nodes": func(w *world) {
			w.crashDaemons(slices.DeleteFunc(slices.Clone(w.hosts), func(h *member) bool { return h.removed })...)
		},
	}
}

// wantOutcome checks that a sandbox reaches a state and stays in it, with its files and its timeout.
func (w *world) wantOutcome(id types.SandboxID, want types.SandboxState) {
	w.t.Helper()
	w.relieve()
	w.pass(12 * time.Second) // longer than any wrong resume takes
	if want == types.StateDeleted {
		if _, err := w.Sandboxes.Get(w.t.Context(), id); !errors.Is(err, errdefs.ErrNotFound) || len(w.executing(id)) > 0 {
			w.t.Errorf("the killed sandbox is %+v: %v", w.box(id), err)
		}
		return
	}
	w.awaitState(id, want)
	switch left := time.Until(w.box(id).EndAt); {
	case want.Ended():
		w.check(w.recover(id))
	case want == types.StatePaused:
		w.check(w.resume(id))
	case (lifeLeft - w.ran[id] - left).Abs() > 8*time.Second:
		w.t.Errorf("it has %s left after running for %s of %s", left, w.ran[id], lifeLeft)
	}
	if box := w.box(id); w.files(id) != "saved" || box.Cause != "" || box.Interrupted || box.Reason != "" {
		w.t.Errorf("it runs with the files %q as %+v", w.files(id), box)
	}
}

// TestLifecyclePairs crosses each reason for not running with each later operation and a crash of either daemon.
func TestLifecyclePairs(t *testing.T) {
	t.Parallel()
	for first, s := range stoppages() {
		for second, op := range operations() {
			for third, crash := range crashes() {
				t.Run(first+"/"+second+"/"+third, func(t *testing.T) {
					t.Parallel()
					withWorld(t, 3, func(w *world) {
						id := w.start(s.options...)
						s.begin(w, id)
						w.pass(2500 * time.Millisecond)
						if got := w.box(id); got.Cause != s.cause || len(w.executing(id)) > 0 {
							w.t.Errorf("it is %s with the cause %q, want %q", got.State, got.Cause, s.cause)
						}
						want := op(w, id, s.then)
						crash(w)
						w.wantOutcome(id, want)
					})
				})
			}
		}
	}
}

// TestLifecyclePairsInACrowd crosses the same with a full queue, a full quota and retention rules.
func TestLifecyclePairsInACrowd(t *testing.T) {
	t.Parallel()
	for first, s := range stoppages() {
		for second, op := range operations() {
			t.Run(first+"/"+second, func(t *testing.T) {
				t.Parallel()
				withRoom(t, 3, 2, func(w *world) {
					id := w.start(s.options...)
					w.crowd(2)
					s.begin(w, id)
					w.pass(2500 * time.Millisecond)
					if s.cause == types.CauseLowDisk && second == "pause" { // a full disk rejects a pause that would harm other projects
						w.relieve()
						w.pass(5 * time.Second)
					}
					w.wantOutcome(id, op(w, id, s.then))
				})
			})
		}
	}
}

// TestCrashDuringLifecycleOperation crashes either daemon between all steps of the operations that have several.
func TestCrashDuringLifecycleOperation(t *testing.T) {
	t.Parallel()
	drain := func(w *world, id types.SandboxID) { w.startDrain(w.home(id)) }
	restart := func(w *world, id types.SandboxID) { w.requests.Go(func() { _ = w.restart(id) }) }
	none := stoppage{then: types.StateRunning, begin: func(*world, types.SandboxID) {}}
	for name, c := range map[string]struct {
		stoppage
		start func(*world, types.SandboxID)
		steps int
	}{
		"drain": {none, drain, 18}, "drain failed": {stoppages()["crash"], drain, 9},
		"restart": {none, restart, 4}, "restart paused": {stoppages()["pause"], restart, 6},
	} {
		for step := range c.steps {
			for _, daemon := range []string{"server", "nodes"} {
				t.Run(fmt.Sprint(name, "/", daemon, "/", step), func(t *testing.T) {
					t.Parallel()
					withWorld(t, 2, func(w *world) {
						id := w.start(withVolume)
						c.begin(w, id)
						c.start(w, id)
						w.pass(time.Duration(step)*stepTime + stepTime/2)
						crashes()[daemon](w)
						w.pass(20 * time.Second)
						w.wantOutcome(id, c.then)
					})
				})
			}
		}
	}
}
