package pressure

import (
	"sync/atomic"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// Memory is the memory of a node's guests. Unlike the journal's limits, it includes their overhead.
type Memory struct {
	*Ledger

	node string
	// short and evictable are from the last sample. evictable is the memory of the warm and resident guests, in bytes.
	short     atomic.Bool
	evictable atomic.Int64
}

// NewMemory returns the memory of the node that has the disk. With a nil level, it is never short.
func NewMemory(d *Disk, level func() Level) *Memory {
	if level == nil {
		level = func() Level { return Level{} }
	}
	m := &Memory{node: d.cfg.Node, Ledger: newLedger(level, func(detail string) error {
		return errdefs.Exhaustedf("node %s is low on memory: %s; pause or kill sandboxes, or lower reserved-memory", d.cfg.Node, detail)
	})}
	m.sharedNode = d.Shared // every project uses the disk
	return m
}

// Level reads the free memory.
func (m *Memory) Level() Level { return m.level() }

// SetShort records whether a sample has found a shortage, and reports whether that is a change.
func (m *Memory) SetShort(short bool) (changed bool) { return m.short.Swap(short) != short }

// SetEvictable records how many bytes the node can free by evicting warm and resident guests.
func (m *Memory) SetEvictable(bytes int64) { m.evictable.Store(bytes) }

// AfterEviction returns how much of a demand the eviction of guests cannot cover. A positive demand stays positive.
func (m *Memory) AfterEviction(bytes int64) int64 {
	return min(bytes, max(1, bytes-m.evictable.Load()))
}

// CheckStart returns ErrExhausted if a shortage keeps a sandbox from starting or resuming.
func (m *Memory) CheckStart(r Request) error {
	if !m.short.Load() || m.decideStart(r) != rejected {
		return nil
	}
	return errdefs.Exhaustedf("node %s is low on memory: pause or kill some of its sandboxes; reserved-memory sets the limit", m.node)
}
