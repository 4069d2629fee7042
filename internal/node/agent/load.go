package agent

import (
	"math"

	"github.com/cloister-dev/cloister/internal/node/hostinfo"
	"github.com/cloister-dev/cloister/internal/node/journal"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// Load returns the node's current load.
func (a *Agent) Load() *agentv1.Load {
	l := a.journal.Totals()
	return a.loadOf(&l)
}

// loadOf returns the node's load for the given journal totals.
func (a *Agent) loadOf(l *journal.Totals) *agentv1.Load {
	out := toWireLoad(l, a.used.Now())
	out.Contention = new(a.guests.cpu.Contention())
	out.DiskPressure, out.Evacuation = a.disk.Pressure(), agentv1.Evacuation(a.evacuation.Load())
	if out.GetEvacuation() == agentv1.Evacuation_EVACUATION_UNSPECIFIED { // otherwise they are leaving, and nothing starts here
		out.Allocated = wire.ResourcesToWire(wire.ResourcesFromWire(out.GetAllocated()).Add(l.Kept.Resources))
		out.Sandboxes += int32(l.Kept.Sandboxes) //nolint:gosec // far below 2^31
	}
	if out.GetDiskPressure() != "" {
		out.BarredProjects, out.ReserveOpen = a.disk.BlockedProjects()
	}
	reported := l.Admissions
	for _, r := range a.servers {
		reported = min(reported, r.admissions.Load())
	}
	out.Version, out.Admitted = l.Version, l.Admitted(reported)
	out.MaxSandboxes = int32(min(a.journal.MaxSandboxes(), math.MaxInt32)) //nolint:gosec // limited here
	out.LowDisk = out.GetUsedDisk() >= lowDiskShare || out.GetDiskPressure() != "" || a.lacksHeadroom(0)
	if a.cfg.Problems != nil {
		out.Problems = a.cfg.Problems()
	}
	return out
}

func toWireLoad(l *journal.Totals, u hostinfo.Usage) *agentv1.Load {
	return &agentv1.Load{
		Capacity: wire.ResourcesToWire(l.Capacity),
		// Warm sandboxes are evicted on demand, so the scheduler can ignore them.
		Allocated: wire.ResourcesToWire(l.Allocated.Resources.Sub(l.Warm.Resources)),
		Sandboxes: int32(l.Allocated.Sandboxes - l.Warm.Sandboxes), //nolint:gosec // far below 2^31
		Creating:  int32(l.Creating),                               //nolint:gosec // far below 2^31
		Warm:      int32(l.Warm.Sandboxes),                         //nolint:gosec // far below 2^31
		UsedCpu:   u.CPU, UsedMemory: u.Memory, UsedDisk: u.Disk, RunQueue: u.RunQueue,
	}
}
