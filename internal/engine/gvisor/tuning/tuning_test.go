package tuning

import (
	"runtime"
	"runtime/debug"
	"testing"
	"testing/synctest"
	"time"

	"gvisor.dev/gvisor/pkg/gomaxprocs"
	"gvisor.dev/gvisor/pkg/sentry/seccheck"
)

func gcPercent() int {
	percent := debug.SetGCPercent(usualGCPercent)
	debug.SetGCPercent(percent)
	return percent
}

// A parked sentry that gets its guest within its first second puts collections off twice.
func TestGarbageIsCollectedAsUsualAfterAStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c Collector
		for range 2 {
			c.PutOff()
			<-time.After(startGCWait * 3 / 4)
			if got := gcPercent(); got != startGCPercent {
				t.Errorf("GOGC is %d during a start, want %d", got, startGCPercent)
			}
		}
		<-time.After(startGCWait)
		if got := gcPercent(); got != usualGCPercent {
			t.Errorf("GOGC is %d after the start, want %d", got, usualGCPercent)
		}
	})
}

func TestHoldProcessors(t *testing.T) {
	before := runtime.GOMAXPROCS(0)
	gomaxprocs.SetBase(before)
	added := func() int {
		gomaxprocs.Add(3)
		defer gomaxprocs.Add(-3)
		return runtime.GOMAXPROCS(0) - before
	}
	release := HoldProcessors()
	if n := added(); n != 0 {
		t.Errorf("%d processors were added while they were held", n)
	}
	release()
	if n := added(); n != 3 {
		t.Errorf("%d processors were added afterwards, want 3", n)
	}
}

func TestNoTracePoints(t *testing.T) {
	Install()
	seccheck.Initialize()
	if n := len(seccheck.Points); n != 0 {
		t.Errorf("gVisor has listed %d points", n)
	}
}
