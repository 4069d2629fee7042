package agent

import (
	"cmp"
	"net"
	"strconv"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/activity"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/node/journal"
)

// meter turns the readings of a sandbox's guests into its activity. instance.mu guards it.
type meter struct {
	journal.Measured

	// waited is the last reading of the CPU scheduler, whose count restarts with the daemon.
	waited time.Duration
	// countedCPU is the CPU time at the last reading of the counters, and overhead the charged memory then that was not the guest's own.
	countedCPU time.Duration
	overhead   int64
	// unsaved means that it has something that a restart could not read again. savedAt is the last write to the journal.
	unsaved bool
	savedAt time.Time
	// untouched means that this process has created the sandbox, and that no client has connected to it since.
	untouched bool
}

// reading is what the host knows of a guest at one time.
type reading struct {
	engine.Stats

	guest  uint64
	waited time.Duration
	// counters is nil if they were not read.
	counters *engine.Counters
}

// add adds a reading, unless a later one has overtaken it.
func (m *meter) add(r *reading, limits types.Resources) {
	if r.guest != m.Guest {
		m.Guest, m.CPU, m.Counters, m.waited, m.countedCPU, m.overhead = r.guest, 0, engine.Counters{}, 0, 0, 0
	}
	if r.CPUTime < m.CPU {
		return
	}
	more := activity.Usage{CPU: r.CPUTime - m.CPU, PeakMemory: r.MemoryBytes + r.MappedBytes, PeakDisk: r.DiskBytes}
	m.CPU = r.CPUTime
	m.addWait(r.waited)
	if c := r.counters; c != nil {
		more.Throttled, more.OOMKills = max(0, c.Throttled-m.Counters.Throttled), max(0, c.OOMKills-m.Counters.OOMKills)
		// The kernel's peak reveals what happened between two readings, but it includes the page cache.
		overhead := max(0, c.ChargedBytes-r.MemoryBytes)
		if c.PeakBytes != m.Counters.PeakBytes {
			more.PeakMemory = max(more.PeakMemory, c.PeakBytes-max(overhead, m.overhead)+r.MappedBytes)
		}
		if c.PeakBytes > 0 {
			more.PeakCharged = c.PeakBytes + r.MappedBytes
		}
		m.Counters, m.countedCPU, m.overhead = *c, r.CPUTime, overhead
	}
	more.PeakMemory, more.PeakDisk = min(more.PeakMemory, limits.MemoryBytes), min(more.PeakDisk, limits.DiskBytes)
	const notable = 1 << 20
	m.unsaved = m.unsaved || more.PeakMemory > m.Pending.PeakMemory+notable || more.PeakDisk > m.Pending.PeakDisk+notable
	m.Pending.Add(&more)
}

// addWait adds a reading of the CPU scheduler.
func (m *meter) addWait(total time.Duration) {
	if total > m.waited {
		m.Pending.Waited, m.waited, m.unsaved = m.Pending.Waited+total-m.waited, total, true
	}
}

// addEgress counts the denials among the entries that it has not seen.
func (m *meter) addEgress(entries []types.EgressEntry) {
	for i := range entries {
		e := &entries[i]
		if !e.Time.After(m.EgressAt) {
			continue
		}
		if m.EgressAt = e.Time; e.Verdict != types.EgressDenied {
			continue
		}
		m.Pending.Add(&activity.Usage{Denied: 1, Destinations: []string{cmp.Or(hostOf(e.Name), net.JoinHostPort(e.Address.String(), strconv.Itoa(int(e.Port))))}})
	}
}

// hostOf removes the labels of a service from a name. apt, for example, first looks up _http._tcp.HOST.
func hostOf(name string) string {
	for strings.HasPrefix(name, "_") && strings.Contains(name, ".") {
		_, name, _ = strings.Cut(name, ".")
	}
	return name
}

// startMeter records the create of a sandbox.
func (in *instance) startMeter(wait time.Duration) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.meter.Pending.CreateWait, in.meter.untouched = wait, true
}

// addKill records a process that was killed for memory.
func (in *instance) addKill(k engine.Killed) {
	in.mu.Lock()
	defer in.mu.Unlock()
	more := activity.Usage{Killed: []string{k.Name}, PeakMemory: in.rec.Resources.MemoryBytes}
	if !in.rec.Engine.SharesKernel() { // the host's counter has the others
		more.OOMKills = 1
	}
	in.meter.Pending.Add(&more)
	in.meter.unsaved = true
}

// handOver moves the pending activity to the last of the changes, and stores the rest of the meter in r. Call undo if they are not written.
func (in *instance) handOver(r *journal.Record, changes []journal.Change) (undo func()) {
	in.mu.Lock()
	defer in.mu.Unlock()
	m, taken := &in.meter, activity.Activity{}
	for i := range changes {
		changes[i].Activity = &activity.Activity{}
	}
	if len(changes) > 0 {
		taken, m.Pending = m.Pending, activity.Activity{Usage: activity.Usage{PeakMemory: m.Pending.PeakMemory, PeakDisk: m.Pending.PeakDisk}}
		changes[len(changes)-1].Activity = &taken
	}
	r.Measured, m.unsaved, m.savedAt = m.Measured, false, now()
	return func() {
		in.mu.Lock()
		defer in.mu.Unlock()
		m.Pending.Add(&taken.Usage)
		m.Pending.Commands, m.unsaved = cmp.Or(m.Pending.Commands, taken.Commands), true
	}
}
