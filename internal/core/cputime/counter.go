package cputime

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// Counter sums the CPU time that nodes report. It is safe for concurrent use.
type Counter struct {
	mu sync.Mutex
	// on is set by Load. Until then, reports are ignored.
	on bool
	// known is the CPU time counted so far for each guest. changed has the entries modified since the last Read.
	known   map[types.GuestRun]types.CountedRun
	changed map[types.GuestRun]Change
}

// Change is the CPU time that a guest has used since the last Read, and its new total. The caller must store both atomically.
type Change struct {
	Project types.Project
	Added   time.Duration
	Run     types.CountedRun
}

// NewCounter returns an empty Counter.
func NewCounter() *Counter {
	return &Counter{known: make(map[types.GuestRun]types.CountedRun), changed: make(map[types.GuestRun]Change)}
}

// Load restores the state of an earlier Counter and enables counting. Call it before the first report. A server that records no usage never
// calls it.
func (c *Counter) Load(all []types.CountedRun) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.on = true
	for _, r := range all {
		c.known[r.GuestRun] = r
	}
}

// Take adds the increase of each reading since the previous report.
func (c *Counter) Take(all []Reading, now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.on {
		return
	}
	for _, r := range all {
		was := c.known[r.GuestRun]
		next := types.CountedRun{GuestRun: r.GuestRun, Used: max(r.Used, was.Used), Over: r.Over || was.Over, At: now.UTC()}
		c.known[r.GuestRun] = next
		c.changed[r.GuestRun] = Change{Project: r.Project, Added: c.changed[r.GuestRun].Added + next.Used - was.Used, Run: next}
	}
}

// Read returns the changes since the last call.
func (c *Counter) Read(now time.Time) []Change {
	c.mu.Lock()
	defer c.mu.Unlock()
	changed := slices.Collect(maps.Values(c.changed))
	clear(c.changed)
	maps.DeleteFunc(c.known, func(_ types.GuestRun, r types.CountedRun) bool { return r.Expired(now) })
	return changed
}
