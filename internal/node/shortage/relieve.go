package shortage

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/journal"
	"github.com/cloister-dev/cloister/internal/node/pressure"
)

const (
	// reliefInterval is how often the node checks whether sandboxes can continue.
	reliefInterval = time.Second
	// pauseDelay is how long a sandbox is frozen for memory before the node pauses one. Evicting warm sandboxes may free enough.
	pauseDelay = 2 * time.Second
	// pauseRetry is the delay before the node tries again to pause the same sandbox.
	pauseRetry = time.Minute
	// resumeInterval is the minimum time between two requests to resume a sandbox, so that its memory counts for the next.
	resumeInterval = 10 * time.Second
)

// relieve lets guests continue once their shortage is over, and frees memory for the sandboxes that are still frozen.
func (m *Monitor) relieve(ctx context.Context, disk, memory pressure.Level, at time.Time) {
	if m.cfg.VMs != nil && disk.Recovered() {
		m.cfg.VMs.Thaw()
	}
	frozenForMemory := false
	var paused []journal.Record
	for r := range m.cfg.Sandboxes.Records() {
		switch id, forMemory := r.ID, r.Cause == types.CauseLowMemory; {
		case r.AwaitsMemory():
			paused = append(paused, r)
		case !r.Frozen():
		case forMemory && memory.Recovered(), !forMemory && disk.Recovered():
			m.act(ctx, id, func() error { return m.cfg.Sandboxes.Thaw(ctx, id) })
		case forMemory:
			frozenForMemory = true
		}
	}
	if !frozenForMemory {
		m.noneFrozenAt = at
		clear(m.pauseTried)
		m.resumeOldest(paused, memory, at)
	} else if at.Sub(m.noneFrozenAt) >= pauseDelay {
		m.pauseOne(ctx, disk, at)
	}
}

// candidate is a running sandbox that the node could pause for memory.
type candidate struct {
	id      types.SandboxID
	project types.Project
	// charged is the charge of its project. frozen is 1 if it is frozen for memory.
	charged, frozen, bytes int64
}

// candidates returns the sandboxes whose checkpoint fits on the disk. They belong to the project with the highest charge, or to a project
// with a frozen sandbox.
func (m *Monitor) candidates(disk pressure.Level, at time.Time) (all []candidate) {
	frozen, highest := map[types.Project]bool{}, int64(1)
	for id, f := range m.footprints {
		r, ok := m.cfg.Sandboxes.Record(id)
		if !ok {
			continue
		}
		c := candidate{id: id, project: r.Project, charged: m.cfg.Memory.Charged(r.Project), bytes: f.MemoryBytes}
		if highest = max(highest, c.charged); r.Frozen() && r.Cause == types.CauseLowMemory {
			frozen[r.Project], c.frozen = true, 1
		}
		fits := disk.Free-f.MemoryBytes-f.DiskBytes >= disk.Floor
		if fits && c.bytes > 0 && r.State == types.StateRunning && at.Sub(m.pauseTried[id]) >= pauseRetry {
			all = append(all, c)
		}
	}
	return slices.DeleteFunc(all, func(c candidate) bool { return c.charged < highest && !frozen[c.project] })
}

// pauseOne pauses one candidate, unless such a pause is in flight. It prefers the highest charge, then a frozen sandbox, then the largest.
func (m *Monitor) pauseOne(ctx context.Context, disk pressure.Level, at time.Time) {
	all := m.candidates(disk, at)
	if _, inFlight := m.busy.Load(m.pausing); inFlight || len(all) == 0 {
		return
	}
	c := slices.MaxFunc(all, func(x, y candidate) int {
		return cmp.Or(cmp.Compare(x.charged, y.charged), cmp.Compare(x.frozen, y.frozen), cmp.Compare(x.bytes, y.bytes))
	})
	m.pausing, m.pauseTried[c.id] = c.id, at
	reason := fmt.Sprintf("%s, and sandbox %s, whose project was taking more, had %d MiB; it resumes when that much is free", types.ReasonLowMemory, c.id, c.bytes>>20)
	m.act(ctx, c.id, func() error { return m.cfg.Sandboxes.Pause(ctx, c.id, reason) })
}

// resumeOldest requests the resume of one sandbox that fits into memory again.
func (m *Monitor) resumeOldest(paused []journal.Record, memory pressure.Level, at time.Time) {
	if at.Sub(m.resumedAt) < resumeInterval {
		return
	}
	paused = slices.DeleteFunc(paused, func(r journal.Record) bool {
		saved, err := m.cfg.Checkpoints.Get(r.Checkpoint)
		return err != nil || !memory.Fits(saved.MemoryBytes)
	})
	if len(paused) == 0 {
		return
	}
	oldest := slices.MinFunc(paused, func(x, y journal.Record) int { // one that the server rejects must not block the others
		return cmp.Or(m.resumeTried[x.ID].Compare(m.resumeTried[y.ID]), x.PausedAt.Compare(y.PausedAt))
	})
	tried := map[types.SandboxID]time.Time{}
	for i := range paused {
		tried[paused[i].ID] = m.resumeTried[paused[i].ID]
	}
	m.resumedAt, m.resumeTried, tried[oldest.ID] = at, tried, at
	m.cfg.Sandboxes.RequestResume(oldest.ID)
}
