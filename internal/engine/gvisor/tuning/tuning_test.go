package tuning

import (
	"runtime/debug"
	"testing"
	"testing/synctest"
	"time"
)

func gcPercent() int {
	percent := debug.SetGCPercent(usualGCPercent)
	debug.SetGCPercent(percent)
	return percent
}

// A prestarted sentry that is assigned a guest within its first second defers garbage collection twice.
func TestGCPercentIsRestoredAfterStart(t *testing.T) {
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
