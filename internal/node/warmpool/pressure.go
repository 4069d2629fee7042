package warmpool

import (
	"time"

	"github.com/prometheus/procfs"

	"github.com/cloister-dev/cloister/internal/lib/hoststat"
)

// Thresholds for memory pressure.
const (
	// pressurePercent is the share of the last 10 s in which some task stalled on memory.
	pressurePercent = 10
	// minAvailablePercent is the minimum available memory, in percent.
	minAvailablePercent = 5
	// Above ampleAvailablePercent, stalls are ignored. The host also counts those of a sandbox that is at its own limit.
	ampleAvailablePercent = 50
)

// MemoryPressure reports whether this host is low on memory: tasks stall on it, or little is available. Unreadable values are ignored.
func MemoryPressure() bool {
	var psi procfs.PSIStats
	if proc, err := procfs.NewDefaultFS(); err == nil {
		psi, _ = proc.PSIStatsForResource("memory") // absent on kernels without pressure information
	}
	return underPressure(psi.Some, hoststat.ReadMemory())
}

func underPressure(stalls *procfs.PSILine, m hoststat.Memory) bool {
	if stalls != nil && stalls.Avg10 >= pressurePercent {
		return m.Available <= m.Total*ampleAvailablePercent/100
	}
	return m.Available < m.Total*minAvailablePercent/100
}

// Gauge caches the memory pressure for a second, so that a busy loop does not read /proc each time. Only the reconcile loop uses it.
type Gauge struct {
	read  time.Time
	value bool
}

// Now returns the memory pressure, at most a second old.
func (g *Gauge) Now(at time.Time, ask func() bool) bool {
	if at.Sub(g.read).Abs() >= time.Second {
		g.read, g.value = at, ask()
	}
	return g.value
}
