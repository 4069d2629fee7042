package replication

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/audit"
	"github.com/cloister-dev/cloister/internal/server/history"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// entry is the content of a log entry.
type entry struct {
	// Events are encoded history.Event values without IDs. The last one has the ID LastEvent.
	Events []json.RawMessage `json:"events,omitempty"`
	Usage  types.UsageBatch  `json:"usage,omitzero"`
	// Audit has whole lines of the audit log.
	Audit []byte `json:"audit,omitempty"`
	tail
}

// tail is where the next entry continues. The newest entry is never trimmed, so a new leader can always read it.
type tail struct {
	LastEvent int64     `json:"last_event"`
	AuditEnd  audit.End `json:"audit_end"`
}

func decode(e store.LogEntry) (entry, error) {
	var out entry
	if err := json.Unmarshal(e.Data, &out); err != nil {
		return out, fmt.Errorf("decode log entry %d: %w", e.Position, err)
	}
	return out, nil
}

// update returns the entry's part for the history.
func (e *entry) update(position int64) (history.Update, error) {
	u := history.Update{Position: position, Usage: e.Usage, Events: make([]history.Event, len(e.Events))}
	for i, text := range e.Events {
		if err := json.Unmarshal(text, &u.Events[i]); err != nil {
			return u, fmt.Errorf("decode an event of log entry %d: %w", position, err)
		}
		u.Events[i].ID = e.LastEvent - int64(len(e.Events)-1-i)
	}
	return u, nil
}

// Start returns the first entry of a log that continues a single server's history and audit log. It marks the entry as applied.
func Start(ctx context.Context, h *history.History, a *audit.Log) ([]byte, error) {
	last, err := h.LastID(ctx)
	if err != nil {
		return nil, err
	}
	if err := h.Apply(ctx, []history.Update{{Position: store.FirstLogPosition}}); err != nil {
		return nil, err
	}
	return json.Marshal(entry{tail: tail{LastEvent: last, AuditEnd: a.End()}})
}
