package sentrymain

import (
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/engine/cgroup"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/sentryproto"
)

// contended reports whether guests compete for the node's CPUs.
func (b *booter) contended() bool {
	file, passed := b.Numbered[sentryproto.ContentionFile]
	return passed && cgroup.IsContended(file)
}

// cpuTime returns the CPU time of the guest's cgroup, or 0 if that is unknown.
func (b *booter) cpuTime() time.Duration {
	file, passed := b.Numbered[sentryproto.CPUTimeFile]
	if !passed {
		return 0
	}
	var start [64]byte
	n, _ := unix.Pread(file, start[:], 0) // the cgroup may be being deleted
	return cgroup.ParseCPUTime(start[:max(n, 0)])
}
