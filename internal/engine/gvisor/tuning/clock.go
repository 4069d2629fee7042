package tuning

import (
	"time"

	"gvisor.dev/gvisor/pkg/sentry/kernel"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

const (
	// sampleAfter is the minimum time between the two samples. Each is accurate to about 100 ns, so the clocks drift by about 0.1 ms until
	// gVisor's next sample corrects them smoothly.
	sampleAfter = time.Millisecond
	// updaterIdle is the lowest state of gVisor's timekeeper in which it takes samples.
	updaterIdle = 2
)

// CalibrateSoon lets a guest read its clocks through the vDSO from the start. That needs two samples of the host's clocks, and gVisor waits
// a second for the second one. Until then, two in five of the agent's system calls would read the time.
func CalibrateSoon(t *kernel.Timekeeper) {
	mu, state := private.TimekeeperMu.Of(t), private.TimekeeperState.Of(t)
	time.AfterFunc(sampleAfter, func() {
		mu.Lock()
		defer mu.Unlock()
		if state.Load() >= updaterIdle {
			private.SampleClocks(t, false)
		}
	})
}
