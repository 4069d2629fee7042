package private

import (
	"time"
	_ "unsafe" // for go:linkname

	"gvisor.dev/gvisor/pkg/atomicbitops"
	"gvisor.dev/gvisor/pkg/context"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sync"
)

// The clocks of a kernel that is loaded, but does not run yet.
//
//nolint:gochecknoglobals // declarations
var (
	KernelControlMu = field[sync.Mutex]("pkg/sentry/kernel.Kernel", "extMu")
	ClocksStopped   = field[atomicbitops.Bool](timekeeper, "restoring")
	ClockMonotonic  = field[int64](timekeeper, "saveMonotonic")
	ClockBoottime   = field[int64](timekeeper, "saveBoottime")
	ClockRealtime   = field[int64](timekeeper, "saveRealtime")
)

// The ticker of the CPU clocks. RunningTasksMu guards the timer against all goroutines but the ticker's.
//
//nolint:gochecknoglobals // declarations
var (
	CPUClockTimer  = field[*time.Timer]("pkg/sentry/kernel.Kernel", "cpuClockTickTimer")
	RunningTasksMu = opaque("pkg/sentry/kernel.Kernel", "runningTasksMu", "runningTasksMutex")
)

// PauseTimers stops the timers of a paused kernel. It requires KernelControlMu.
//
//go:linkname PauseTimers gvisor.dev/gvisor/pkg/sentry/kernel.(*Kernel).pauseTimeLocked
func PauseTimers(k *kernel.Kernel, ctx context.Context) //nolint:revive // the receiver comes first

// ResumeTimers undoes PauseTimers and ClocksStopped. It requires KernelControlMu.
//
//go:linkname ResumeTimers gvisor.dev/gvisor/pkg/sentry/kernel.(*Kernel).resumeTimeLocked
func ResumeTimers(k *kernel.Kernel, ctx context.Context) //nolint:revive // the receiver comes first
