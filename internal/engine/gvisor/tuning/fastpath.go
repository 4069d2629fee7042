package tuning

import (
	"runtime"
	"time"

	_ "gvisor.dev/gvisor/pkg/sentry/platform/systrap" // defines private.FastPath

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

const (
	// latencyPeriod is the period for which systrap's rules are made.
	latencyPeriod = 400 * time.Microsecond
	// contentionPeriod is how often an active sentry asks whether the node is contended.
	contentionPeriod = 200 * time.Millisecond
)

// MonitorFastPath replaces systrap's monitor, which decides whether the sentry and the guest's threads spin while they wait for each other.
// That monitor wakes up 2,500 times a second. On a contended node, both the wake-ups and the spinning take CPU time from other guests, so
// this one then rests with the fast path off.
//
// Preconditions: the platform was created without its fast path.
func MonitorFastPath(contended func() bool) {
	if min(runtime.NumCPU(), private.StubThreads) <= 1 { // on one CPU, a thread that spins delays the one that it waits for
		return
	}
	private.FastPathDisabled, private.FastPathStubLimit = false, uint32(2*private.StubThreads) //nolint:gosec // a number of CPUs
	go monitor(&private.FastPath, contended)                                                   // until the sentry exits
}

func monitor(s *private.FastPathState, contended func() bool) {
	var resting bool
	var checked time.Time
	for {
		if time.Since(checked) >= contentionPeriod {
			resting, checked = contended(), time.Now()
		}
		if resting {
			s.RecentActivity.Store(true)
			private.ParkFastPath(s) // returns immediately
			s.RecentActivity.Store(false)
			time.Sleep(contentionPeriod) //nolint:forbidigo // there is no event for that
		} else {
			time.Sleep(latencyPeriod) //nolint:forbidigo // as above
			s.CurState(s)
			s.UsedStubFastPath.Store(false)
			s.UsedSentryFastPath.Store(false)
		}
		if !s.RecentActivity.Swap(false) {
			private.ParkFastPath(s)
		}
	}
}
