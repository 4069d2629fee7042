package engine

import (
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// Accountant reads the counters of a guest that Stats omits, because they change only while the guest works. cgroup.Groups implements it.
type Accountant interface {
	// Counters returns zero for a guest that does not exist.
	Counters(id types.SandboxID) Counters
}

// Counters are the host's counters of a guest. They restart with each guest.
type Counters struct {
	// Throttled is how long the guest has waited for its CPU quota, summed over the host's CPUs.
	Throttled time.Duration
	// ChargedBytes includes the page cache and kernel memory. PeakBytes is its maximum, or 0 if the kernel does not track one.
	ChargedBytes, PeakBytes int64
	// OOMKills counts the processes that the host's kernel has killed.
	OOMKills int64
}
