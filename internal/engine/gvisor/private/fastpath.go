package private

import (
	_ "unsafe" // for go:linkname

	"gvisor.dev/gvisor/pkg/atomicbitops"
	"gvisor.dev/gvisor/pkg/hostarch"
)

// FastPathState has the layout of systrap's fastPathState.
type FastPathState struct {
	StubBoundBaselineLatency, SentryBoundBaselineLatency   [80]atomicbitops.Uint64
	StubFPBackoff, SentryFPBackoff                         int
	StubFPRecentFailures, SentryFPRecentFailures           int
	ConsecutiveStubFPFailures, ConsecutiveSentryFPFailures int

	_                     [hostarch.CacheLineSize]byte
	StubFastPathEnabled   atomicbitops.Bool
	_                     [hostarch.CacheLineSize]byte
	SentryFastPathEnabled atomicbitops.Bool
	_                     [hostarch.CacheLineSize]byte
	NrMaxAwakeStubThreads atomicbitops.Uint32
	_                     [hostarch.CacheLineSize]byte
	UsedStubFastPath      atomicbitops.Bool
	_                     [hostarch.CacheLineSize]byte
	UsedSentryFastPath    atomicbitops.Bool
	_                     [hostarch.CacheLineSize]byte
	CurState              func(*FastPathState)
	_                     [hostarch.CacheLineSize]byte
	RecentActivity        atomicbitops.Bool
	_                     [hostarch.CacheLineSize]byte
	MonitorParked         atomicbitops.Bool
	MonitorWakeup         chan struct{}
	_                     [hostarch.CacheLineSize]byte
}

// FastPath decides whether the sentry and the stubs spin while they wait for each other.
//
//go:linkname FastPath gvisor.dev/gvisor/pkg/sentry/platform/systrap.fastpath
var FastPath FastPathState //nolint:gochecknoglobals // gVisor's own variable

// FastPathDisabled stops FastPath.CurState from enabling anything.
//
//go:linkname FastPathDisabled gvisor.dev/gvisor/pkg/sentry/platform/systrap.neverEnableFastPath
var FastPathDisabled bool //nolint:gochecknoglobals // as above

// FastPathStubLimit is the number of awake stub threads up to which they spin.
//
//go:linkname FastPathStubLimit gvisor.dev/gvisor/pkg/sentry/platform/systrap.fastPathContextLimit
var FastPathStubLimit uint32 //nolint:gochecknoglobals // as above

// StubThreads is the number of stub threads per guest process. It is 0 on other platforms.
//
//go:linkname StubThreads gvisor.dev/gvisor/pkg/sentry/platform/systrap.maxSysmsgThreads
var StubThreads int //nolint:gochecknoglobals // as above

// ParkFastPath turns the fast path off, and returns once RecentActivity is set.
//
//go:linkname ParkFastPath gvisor.dev/gvisor/pkg/sentry/platform/systrap.(*fastPathState).park
func ParkFastPath(s *FastPathState)
