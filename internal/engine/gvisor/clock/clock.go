// Package clock corrects a guest's clocks, in the sentry. It stops the monotonic clock of a guest that stays frozen after a save, so that a
// thaw has the same effect on timeouts as a restore. It also stops the CPU clocks while the guest waits for a CPU.
package clock

import (
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	sentrytime "gvisor.dev/gvisor/pkg/sentry/time"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// The control calls of Clock.
const (
	CallStop  = "Clock.Stop"
	CallStart = "Clock.Start"
)

// Clock is a guest's monotonic clock. The kernel's own lock serializes its methods with saves and resumes.
type Clock struct{ Kernel *kernel.Kernel }

// Stop stops the clock until Start or the next save. It does nothing unless the guest is frozen.
func (c *Clock) Stop(_, _ *struct{}) error {
	k, clocks, mu := c.Kernel, c.Kernel.Timekeeper(), private.KernelControlMu.Of(c.Kernel)
	mu.Lock()
	defer mu.Unlock()
	if !k.IsPaused() || private.ClocksStopped.Of(clocks).Load() {
		return nil
	}
	boottime, err := clocks.GetTime(sentrytime.Boottime)
	if err != nil {
		return err
	}
	private.PauseTimers(k, k.SupervisorContext())
	*private.ClockBoottime.Of(clocks) = boottime
	*private.ClockRealtime.Of(clocks) = k.RealtimeClock().Now().Nanoseconds()
	*private.ClockMonotonic.Of(clocks) = k.MonotonicClock().Now().Nanoseconds()
	private.ClocksStopped.Of(clocks).Store(true)
	return nil
}

// Start lets a stopped clock continue. It must precede the thaw.
func (c *Clock) Start(_, _ *struct{}) error {
	mu := private.KernelControlMu.Of(c.Kernel)
	mu.Lock()
	defer mu.Unlock()
	if private.ClocksStopped.Of(c.Kernel.Timekeeper()).Load() {
		private.ResumeTimers(c.Kernel, c.Kernel.SupervisorContext())
	}
	return nil
}
