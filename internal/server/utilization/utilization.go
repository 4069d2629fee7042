// Package utilization records the measured CPU, memory and disk use of the nodes for the last hour.
//
// The samples are in memory only, so a new leader starts without any. mu guards them.
package utilization

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

const (
	interval = 15 * time.Second
	// retained is the number of samples in a full series.
	retained = int(time.Hour / interval)
)

// Sample is the physical capacity and the use of one or more hosts.
type Sample struct {
	Time        time.Time
	Total, Used types.Resources
	// Contention is the highest that a host reports, or nil if none does.
	Contention *float64
}

// Sum adds up the last reports of the nodes that are not down.
func Sum(now time.Time, nodes ...cluster.Node) Sample {
	s := Sample{Time: now.UTC()}
	for i := range nodes {
		n := &nodes[i]
		if n.State == types.NodeDown {
			continue
		}
		if n.Contention != nil && (s.Contention == nil || *n.Contention > *s.Contention) {
			s.Contention = n.Contention
		}
		s.Total = s.Total.Add(n.Machine)
		s.Used = s.Used.Add(types.Resources{
			MilliCPU:    int64(n.UsedCPU * float64(n.Machine.MilliCPU)),
			MemoryBytes: int64(n.UsedMemory * float64(n.Machine.MemoryBytes)),
			DiskBytes:   int64(n.UsedDisk * float64(n.Machine.DiskBytes)),
		})
	}
	return s
}

// History has a series of samples for each node, and one for the cluster. It is safe for concurrent use.
type History struct {
	list func(time.Time) []cluster.Node

	mu     sync.Mutex
	series map[types.NodeID][]Sample
}

// New returns an empty history of the nodes that list returns.
func New(list func(time.Time) []cluster.Node) *History { return &History{list: list} }

// Run takes samples until ctx is canceled.
func (h *History) Run(ctx context.Context) {
	for retry.Wait(ctx, interval) {
		h.record(time.Now())
	}
}

func (h *History) record(now time.Time) {
	all := h.list(now)
	h.mu.Lock()
	defer h.mu.Unlock()
	next := make(map[types.NodeID][]Sample, len(all)+1) // without the nodes that were removed
	add := func(id types.NodeID, s Sample) {
		old := h.series[id]
		next[id] = append(old[max(0, len(old)+1-retained):], s)
	}
	add("", Sum(now, all...))
	for i := range all {
		add(all[i].ID, Sum(now, all[i]))
	}
	h.series = next
}

// Of returns the samples of a node, or of the cluster for an empty ID, oldest first. The last sample is current.
func (h *History) Of(id types.NodeID, now time.Time) []Sample {
	selected := slices.DeleteFunc(h.list(now), func(n cluster.Node) bool { return id != "" && n.ID != id })
	h.mu.Lock()
	defer h.mu.Unlock()
	return append(slices.Clone(h.series[id]), Sum(now, selected...))
}
