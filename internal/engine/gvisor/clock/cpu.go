package clock

import (
	"sync"
	"time"

	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/sentry/kernel"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// FollowCPUTime keeps a guest's CPU clocks from counting the time that it waits for a CPU of the host. gVisor adds a tick to each running
// task every 10 ms, whether or not the host has run it. This withholds a tick until the guest has used that much CPU time.
//
// used returns the CPU time of the guest's cgroup, or 0 if that is unknown. Preconditions: the kernel has started.
func FollowCPUTime(k *kernel.Kernel, used func() time.Duration) {
	var mu sync.Mutex
	var timer *time.Timer
	budget, ticks := tickBudget{last: used()}, make(chan time.Time, 1)
	mu.Lock()
	defer mu.Unlock()
	timer = time.AfterFunc(linux.ClockTick, func() {
		mu.Lock()
		defer mu.Unlock()
		if !budget.spend(used(), min(k.RunningTasks(), int64(k.ApplicationCores()))) { //nolint:gosec // a number of CPUs
			timer.Reset(linux.ClockTick)
			return
		}
		select {
		case ticks <- time.Now():
		default: // the previous tick is still pending
		}
	})
	// gVisor receives from C and calls Reset. The runtime does not use the field.
	timer.C = ticks
	running := private.RunningTasksMu.Locker(k)
	running.Lock()
	defer running.Unlock()
	*private.CPUClockTimer.Of(k) = timer
}

// maxSavedTicks limits the unspent CPU time. It bridges the host's accounting, which lags by up to one of its own ticks.
const maxSavedTicks = 3

// tickBudget is the CPU time that a guest has used, and that its clocks do not show yet.
type tickBudget struct{ last, left time.Duration }

// spend reports whether the guest's total CPU time covers a tick for that many tasks.
func (b *tickBudget) spend(total time.Duration, tasks int64) bool {
	if total == 0 {
		return true
	}
	b.left, b.last = b.left+max(0, total-b.last), total
	cost := time.Duration(tasks) * linux.ClockTick
	if b.left < cost {
		return false
	}
	b.left = min(b.left-cost, maxSavedTicks*max(cost, linux.ClockTick))
	return true
}
