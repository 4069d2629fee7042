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

// TestCPUClocksExcludeWaits lets a guest wait for 97% of the time. All its CPU clocks and limits advance by the same ticks.
func TestCPUClocksExcludeWaits(t *testing.T) {
	const length = 100 * time.Millisecond
	booted := newPageLab(t, newTestEnv(t)).boot(128)
	for name, g := range map[string]*pageGuest{"booted": booted, "restored": booted.clone(booted.snapshot())} {
		g.want("compute 50ms", "ok") // spends the ticks that it has saved
		g.check(g.e.cgroups.LimitCPU(g.spec.ID, 30))
		before := g.e.cgroups.CPUTime(g.spec.ID)
		g.want("compute "+length.String(), "ok")
		if used := g.e.cgroups.CPUTime(g.spec.ID) - before; used < length*6/10 {
			t.Errorf("the %s guest's clock shows %v, but it has used only %v", name, length, used)
		}
		g.check(g.e.cgroups.LimitCPU(g.spec.ID, g.spec.Limits.MilliCPU))
	}
}
