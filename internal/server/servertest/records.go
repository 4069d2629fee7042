package servertest

import (
	"cmp"
	"context"
	"slices"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/sandboxrecord"
)

// records returns the sum of the stored events, newest first.
func (h *History) records(scope types.Scope) (all []sandboxrecord.Record) {
	h.mu.Lock()
	defer h.mu.Unlock()
	position := map[types.SandboxID]int{}
	for _, e := range h.events {
		if e.Update == nil || !scope.Sees(e.Project) {
			continue
		}
		if _, ok := position[e.SandboxID]; !ok {
			position[e.SandboxID], all = len(all), append(all, sandboxrecord.Record{ID: e.SandboxID, Project: e.Project, Metadata: e.Metadata})
		}
		all[position[e.SandboxID]].Apply(&sandboxrecord.Event{Update: e.Update, Type: e.Type, Time: e.Time, Sequence: e.Sequence})
	}
	slices.SortFunc(all, func(x, y sandboxrecord.Record) int {
		return cmp.Or(y.StartedAt.Compare(x.StartedAt), cmp.Compare(y.ID, x.ID))
	})
	return all
}

// SandboxRecord implements sandboxes.RecordReader.
func (h *History) SandboxRecord(_ context.Context, scope types.Scope, id types.SandboxID) (*sandboxrecord.Record, error) {
	for _, r := range h.records(scope) {
		if r.ID == id {
			return &r, nil
		}
	}
	return nil, errdefs.NotFoundf("sandbox %s has no record", id)
}

// SandboxRecords implements sandboxes.RecordReader.
func (h *History) SandboxRecords(_ context.Context, q sandboxrecord.Query) (found []sandboxrecord.Record, _ error) {
	for _, r := range h.records(q.Scope) {
		if r.Latest = nil; len(found) < q.Limit && !r.StartedAt.Before(q.Since) && (q.Until.IsZero() || cmp.Or(r.StartedAt.Compare(q.Until), cmp.Compare(r.ID, q.After)) < 0) {
			found = append(found, r)
		}
	}
	return found, nil
}
