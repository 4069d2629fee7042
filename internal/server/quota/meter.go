package quota

import (
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// meter integrates a project's indexed usage over time.
type meter struct {
	has types.QuotaUse
	at  time.Time // when the sum was last advanced
	sum types.Usage
}

// advance adds the usage up to now to the sum.
func (m *meter) advance(now time.Time) {
	m.add(m.has, now.Sub(m.at))
	m.at = now
}

func (m *meter) add(use types.QuotaUse, d time.Duration) {
	m.sum.Sandboxes += float64(use.Sandboxes) * d.Seconds()
	m.sum.CPU += float64(use.MilliCPU) / 1000 * d.Seconds()
	m.sum.Memory += float64(use.MemoryBytes) * d.Seconds()
	m.sum.GPU += float64(use.GPUs) * d.Seconds()
	m.sum.Disk += float64(use.DiskBytes) * d.Seconds()
}

// maxGap limits how far back a new server counts usage, and how long it waits for the nodes to report their sandboxes.
const maxGap = 5 * time.Minute

// gap is the time from the previous server's last stored usage to this server's start.
type gap struct {
	from, until time.Time
	// counted has the sandboxes whose usage in it was added. It is nil when there is no gap to count.
	counted map[types.SandboxID]bool
}

// CountSince adds the usage since the previous server's last write. Sandboxes that are not known yet are counted when they are first
// observed. Call it once, before the first report.
func (b *Tracker) CountSince(stored time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	now := time.Now()
	b.gap = gap{from: now.Add(-min(max(0, now.Sub(stored)), maxGap)), until: now, counted: make(map[types.SandboxID]bool)}
	for _, a := range b.projects {
		a.meter.add(a.meter.has, now.Sub(b.gap.from))
	}
}

// countGap adds the usage that a sandbox had before this server first observed it. It requires mu.
func (b *Tracker) countGap(box *types.Sandbox, was, next sandboxUsage) {
	g := &b.gap
	if g.counted == nil || g.counted[box.ID] || !box.StartedAt.Before(g.until) {
		return
	}
	if g.counted[box.ID] = true; next.known > was.known && was.reservations == 0 {
		b.of(next.project).meter.add(next.indexed().Sub(was.indexed()), min(time.Since(g.from), time.Since(box.StartedAt)))
	}
}

// Changed reports whether any project's current usage has changed since the last Read.
func (b *Tracker) Changed() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.changed
}

// change adjusts the current usage.
func (m *meter) change(by types.QuotaUse) {
	if by == (types.QuotaUse{}) {
		return
	}
	m.advance(time.Now())
	m.has = m.has.Add(by)
	m.sum.Most = max(m.sum.Most, m.has.Sandboxes)
}

// Read returns each project's usage since the last call. It omits projects without any.
func (b *Tracker) Read() []types.Usage {
	b.mu.Lock()
	defer b.mu.Unlock()
	now := time.Now()
	if b.changed = false; now.Sub(b.gap.until) > maxGap {
		b.gap.counted = nil
	}
	var out []types.Usage
	for p, a := range b.projects {
		a.meter.advance(now)
		if a.meter.sum != (types.Usage{}) {
			a.meter.sum.Project = p
			out = append(out, a.meter.sum)
		}
		a.meter.sum = types.Usage{Most: a.meter.has.Sandboxes}
	}
	return out
}
