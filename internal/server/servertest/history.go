package servertest

import (
	"context"
	"slices"
	"sync"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// History has the events and the usage, which a server stores in SQLite.
type History struct {
	mu      sync.Mutex
	events  []cluster.Event
	usage   []types.Usage
	runs    []types.CountedRun
	failing error
}

// Fail makes writes fail, until err is nil.
func (h *History) Fail(err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.failing = err
}

// Append implements cluster.History.
func (h *History) Append(_ context.Context, events []cluster.Event) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.failing != nil {
		return h.failing
	}
	for _, e := range events {
		known := func(o cluster.Event) bool { return o.NodeID == e.NodeID && o.Sequence == e.Sequence }
		if e.Sequence != 0 && slices.ContainsFunc(h.events, known) {
			continue
		}
		e.ID = int64(len(h.events) + 1)
		h.events = append(h.events, e)
	}
	return nil
}

// Query implements cluster.History.
func (h *History) Query(_ context.Context, q cluster.EventQuery) ([]cluster.Event, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	out := []cluster.Event{}
	for _, e := range h.events {
		if q.Scope.Sees(e.Project) && (q.SandboxID == "" || e.SandboxID == q.SandboxID) && (q.Type == "" || e.Type == q.Type) && e.ID > q.After &&
			(q.Before == 0 || e.ID < q.Before) &&
			!e.Time.Before(q.Since) && (len(q.Types) == 0 || slices.Contains(q.Types, e.Type)) {
			out = append(out, e)
		}
	}
	if !q.Oldest && q.After == 0 && q.Since.IsZero() {
		out = out[:max(0, len(out)-q.Offset)]
		return out[max(0, len(out)-q.Limit):], nil
	}
	out = out[min(len(out), q.Offset):]
	return out[:min(len(out), q.Limit)], nil
}

// AddUsage implements projects.UsageRecords. It stores the samples without aggregating them.
func (h *History) AddUsage(_ context.Context, news types.UsageBatch) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.failing != nil {
		return h.failing
	}
	for i, u := range h.usage {
		if name, ok := news.Renamed[u.Project]; ok {
			h.usage[i].Project = name
		}
	}
	h.usage, h.runs = append(h.usage, news.Usage...), append(h.runs, news.Runs...)
	return nil
}

// CountedRuns implements projects.UsageRecords.
func (h *History) CountedRuns(context.Context) ([]types.CountedRun, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Clone(h.runs), nil
}

// Usage implements projects.UsageRecords.
func (h *History) Usage(_ context.Context, q types.UsageQuery) ([]types.Usage, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	out := slices.Clone(h.usage)
	return slices.DeleteFunc(out, func(u types.Usage) bool {
		return !q.Scope.Sees(u.Project) || u.Since.Before(q.Since) || !u.Since.Before(q.Until)
	}), nil
}
