// Package hostinfo describes a node's host to the scheduler: its resources, CPU flags and usage. A Meter is safe for concurrent use.
package hostinfo

import (
	"bytes"
	"os"
	"runtime"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/hoststat"
)

const (
	// usageInterval is the minimum time between two samples of the host's usage.
	usageInterval = time.Second
	// usageWeight is the weight of a new sample in the smoothed CPU usage. A change shows to 90% after ten samples.
	usageWeight = 0.2
)

// Usage is the host's total usage, from 0 to 1, including processes other than sandboxes.
type Usage struct {
	CPU, Memory, Disk float64
	// RunQueue is the load average over a minute, per CPU. It exceeds 1 if threads wait.
	RunQueue float64
}

// Meter measures the host's usage.
type Meter struct {
	// Disk returns the used fraction of the disk.
	Disk func() float64

	mu          sync.Mutex
	at          time.Time
	busy, total int64 // CPU ticks since boot
	last        Usage
}

// Now returns the host's usage, sampled at most once a second. Unreadable values are reported as 0.
func (m *Meter) Now() Usage {
	m.mu.Lock()
	due := m.at.IsZero() || time.Since(m.at) >= usageInterval
	if due {
		m.at = time.Now()
	}
	last := m.last
	m.mu.Unlock()
	if !due {
		return last
	}
	stat, _ := os.ReadFile("/proc/stat")
	memory, disk := memoryShare(hoststat.ReadMemory()), m.Disk()
	m.mu.Lock()
	defer m.mu.Unlock()
	m.updateCPU(stat)
	m.last.Memory, m.last.Disk, m.last.RunQueue = memory, disk, runQueue()
	return m.last
}

// runQueue never returns 0, which means unknown.
func runQueue() float64 {
	var info unix.Sysinfo_t
	_ = unix.Sysinfo(&info) // cannot fail with a valid pointer
	return float64(max(1, info.Loads[0])) / (1 << unix.SI_LOAD_SHIFT) / float64(runtime.NumCPU())
}

// updateCPU updates the CPU usage from /proc/stat.
//
// Preconditions: the caller holds mu or has exclusive access.
func (m *Meter) updateCPU(stat []byte) {
	cpu := hoststat.ParseCPU(stat)
	busy, total := cpu.Busy, cpu.Total
	passed := total - m.total
	if passed <= 0 {
		return
	}
	share := min(1, max(0, float64(busy-m.busy)/float64(passed)))
	if m.total > 0 {
		share = m.last.CPU + usageWeight*(share-m.last.CPU)
	}
	m.last.CPU, m.busy, m.total = share, busy, total
}

// memoryShare returns the fraction of memory that is in use and not reclaimable.
func memoryShare(m hoststat.Memory) float64 {
	if m.Total <= 0 {
		return 0
	}
	return min(1, max(0, 1-float64(m.Available)/float64(m.Total)))
}

// DiskShare returns the used fraction of a file system as df computes it, without the blocks reserved for root.
// The bytes by which it can grow count as free, and those that it has returned do not count.
func DiskShare(dir string, growable, returned int64) float64 {
	space, err := hoststat.Disk(dir)
	if err != nil || space.Total == 0 {
		return 0
	}
	used := space.Used - returned
	return float64(used) / float64(max(1, used+space.Free+growable))
}

// CPUFlags returns the flags of the first CPU in /proc/cpuinfo.
func CPUFlags() []string {
	info, _ := os.ReadFile("/proc/cpuinfo")
	return cpuFlags(info)
}

func cpuFlags(info []byte) []string {
	for line := range bytes.Lines(info) {
		name, value, ok := strings.Cut(string(line), ":")
		if name = strings.TrimSpace(name); ok && (name == "flags" || name == "Features") {
			return strings.Fields(value)
		}
	}
	return nil
}

// Resources returns the host's resources, with a disk of the given size.
func Resources(diskBytes int64) types.Resources {
	return types.Resources{MilliCPU: int64(runtime.NumCPU()) * 1000, MemoryBytes: hoststat.ReadMemory().Total, DiskBytes: diskBytes}
}
