package gvisor

import (
	"strconv"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/engine"
)

// TestMonotonicClockExcludesPauses pauses a guest for as long as a copy of it takes to start. Then it thaws the guest, and restores it.
func TestMonotonicClockExcludesPauses(t *testing.T) {
	g := newPageLab(t, newTestEnv(t)).boot(128)
	g.want("keep ready", "ok")
	var paused time.Duration
	for range 2 {
		g.checkpoint(engine.SaveSpec{Hold: true})
		dir, start := g.checkpoint(engine.SaveSpec{Hold: true}), time.Now()
		g.clone(dir).stop()
		paused += time.Since(start)
		g.check(g.e.Thaw(testContext(t), g.spec.ID))
		for _, each := range []*pageGuest{g, g.clone(dir)} {
			await(t, "a monotonic clock that lags by the pauses", func() bool {
				lag, _ := strconv.ParseInt(each.ask("suspended"), 10, 64)
				return time.Duration(lag) > paused/2
			})
		}
	}
}
