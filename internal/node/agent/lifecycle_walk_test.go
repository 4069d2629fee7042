package agent

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"strconv"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine/fake"
)

var walks = flag.Int("walks", 20, "number of seeds for TestLifecycleWalk")

// belief is what the user of a sandbox knows from the responses.
type belief struct {
	id types.SandboxID
	// want is empty after a request with an unknown outcome.
	want types.SandboxState
	// saved is the value of its files at the last acknowledged pause.
	saved int
	// mayEnd means that a failure has taken its guest. mayBeKilled means that a kill was sent.
	mayEnd, mayBeKilled bool
}

type walk struct {
	*world
	random *rand.Rand
	all    []*belief
}

// request sends one random request, and updates the belief.
func (w *walk) request(b *belief, choice, step int) {
	expect := func(state types.SandboxState, err error) {
		w.t.Logf("step %d: sandbox %s to %s: %v", step, b.id, state, err)
		if err == nil {
			b.want = state
		} else if b.want != state && b.want != types.StateDeleted {
			b.want = ""
		}
	}
	switch on := w.executing(b.id); {
	case choice < 10:
		written := len(on) == 1 && on[0].SetContents(b.id, fake.Contents{Files: strconv.Itoa(step)}) == nil
		before := w.box(b.id).RecoveredAt
		box, err := w.Sandboxes.Pause(w.t.Context(), b.id, types.CheckpointMemory)
		if expect(types.StatePaused, err); err == nil && written && box.RecoveredAt.Equal(before) {
			b.saved = step
		}
	case choice < 24 && w.box(b.id).Recoverable():
		if err := w.recover(b.id); err != nil {
			b.want = ""
		} else {
			expect(types.StateRunning, nil)
		}
	case choice < 24:
		expect(types.StateRunning, w.resume(b.id))
	case choice < 26:
		w.t.Logf("step %d: fork of sandbox %s: %v", step, b.id, w.fork(b.id))
	case choice < 29:
		w.t.Logf("step %d: restart of sandbox %s: %v", step, b.id, w.restart(b.id))
	default:
		b.mayBeKilled = true
		expect(types.StateDeleted, w.Sandboxes.Kill(w.t.Context(), b.id))
	}
}

// disturb causes one random failure.
func (w *walk) disturb(b *belief, h *member) {
	choice := w.random.IntN(9)
	w.t.Logf("%s: failure %d of %s (%s)", time.Now().Format(time.StampMilli), choice, h.cfg.Name, h.NodeID())
	switch choice {
	case 0:
		w.crashServer()
	case 1:
		w.crashDaemons(h)
	case 2:
		w.reboot(h)
	case 3:
		for _, b := range w.all {
			_, here := h.get(b.id)
			b.mayEnd = b.mayEnd || here
		}
		w.cutPower(h)
		w.pass(time.Duration(w.random.IntN(20)) * time.Second)
		w.startDaemon(h)
	case 4:
		h.cutOff.Store(true)
		w.pass(time.Duration(w.random.IntN(25)) * time.Second)
		h.cutOff.Store(false)
	case 5:
		b.mayEnd = h.m.host.Crash(b.id) == nil || b.mayEnd
	}
}

func (w *walk) step(step int) {
	b, choice := w.all[w.random.IntN(len(w.all))], w.random.IntN(40)
	h := w.home(b.id)
	if choice < 30 {
		w.requests.Go(func() { w.request(b, choice, step) })
	} else {
		w.t.Logf("step %d: drain of %s", step, h.cfg.Name)
		w.startDrain(h)
		defer func(h *member) { w.check(w.uncordon(h)) }(h)
	}
	w.pass(time.Duration(w.random.IntN(1+w.random.IntN(16)))*stepTime + stepTime/2)
	if w.random.IntN(4) == 0 {
		h = w.hosts[w.random.IntN(len(w.hosts))]
	}
	w.disturb(b, h)
	w.requests.Wait()
	w.pass(time.Duration(w.random.IntN(4000)) * time.Millisecond)
}

// verify checks a belief once the failures have ended.
func (w *walk) verify(b *belief) {
	if box := w.box(b.id); b.want == types.StateDeleted || b.mayBeKilled && (box.ID == "" || box.State == types.StateDeleted) {
		w.wantOutcome(b.id, types.StateDeleted)
		return
	}
	w.await(fmt.Sprintf("%+v", *b), func() bool {
		box := w.box(b.id)
		settled := box.State == types.StateRunning || box.State == types.StatePaused
		return !box.Interrupted && (box.State == b.want || b.want == "" && settled || b.mayEnd && box.Recoverable())
	})
	if w.box(b.id).Recoverable() {
		w.check(w.recover(b.id))
	}
	w.check(w.resume(b.id))
	w.awaitState(b.id, types.StateRunning)
	if got, _ := strconv.Atoi(w.files(b.id)); got < b.saved || w.files(b.id) == "" {
		w.t.Errorf("sandbox %s has the files %q, although those of step %d were saved", b.id, w.files(b.id), b.saved)
	}
}

// TestLifecycleWalk interrupts random requests with random failures. At most one copy of a sandbox runs, an acknowledged save stays until
// its sandbox is killed, and whatever should run eventually does. Odd seeds add a full queue, a full quota and retention rules.
func TestLifecycleWalk(t *testing.T) {
	t.Parallel()
	for seed := range uint64(*walks) {
		t.Run(strconv.FormatUint(seed, 10), func(t *testing.T) {
			t.Parallel()
			withRoom(t, 3, []int64{100, 4}[seed%2], func(world *world) {
				w := &walk{world: world, random: rand.New(rand.NewPCG(seed, 0))}
				for _, options := range [][]option{nil, {withAutoPause}, {withVolume}, {withVolume, withAutoPause}} {
					w.all = append(w.all, &belief{id: w.start(options...), want: types.StateRunning})
				}
				if seed%2 == 1 {
					w.crowd(5)
				}
				for step := range 25 {
					w.step(step + 1)
				}
				w.pass(45 * time.Second)
				for _, b := range w.all {
					w.verify(b)
				}
			})
		})
	}
}
