package replication

import (
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/activity"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/history"
	"github.com/cloister-dev/cloister/internal/server/sandboxrecord"
)

// A node repeats to the next leader the event that the old one has stored, but not acknowledged.
func TestRecordSurvivesTheLeader(t *testing.T) {
	log := &memoryLog{}
	old := newServer(t, log, nil)
	next := newServer(t, log, old)
	event := func(kind string, state types.SandboxState, sequence int64) history.Event {
		a := &activity.Activity{Usage: activity.Usage{CPU: time.Second}, Previous: sequence - 1}
		box := &types.Sandbox{NodeID: "a", State: state, StartedAt: time.Now()}
		return history.Event{Type: kind, NodeID: "a", SandboxID: "s", Sequence: sequence, Update: sandboxrecord.NewUpdate(box, a)}
	}
	created := event("created", types.StateCreating, 1)
	w, end := old.lead(t)
	must(t, w.Append(t.Context(), []history.Event{created}))
	end()
	w, _ = next.lead(t)
	must(t, w.Append(t.Context(), []history.Event{created, event("killed", types.StateDeleted, 2)}))
	for _, s := range []*server{old, next} {
		s.catchUp(t)
		if r, err := s.cfg.History.SandboxRecord(t.Context(), types.Scope{}, "s"); err != nil || r.CPU != 2*time.Second || r.End != "killed" || r.Incomplete() != "" {
			t.Errorf("%+v, %v", r, err)
		}
	}
}
