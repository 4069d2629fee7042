package history

import (
	"strings"
	"time"
	"unicode/utf8"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/sandboxrecord"
)

// Size limits of an event. Text may come from a guest, so it is truncated instead of rejected.
const (
	maxType    = 64
	maxMessage = 4 << 10
	maxFields  = 32
	maxField   = 1 << 10
)

// Event is an entry in the history.
type Event struct {
	// ID is assigned by the history in increasing order. Readers use it as a cursor.
	ID   int64
	Time time.Time
	// Type is one of the caller's event types, such as "created".
	Type   string
	NodeID types.NodeID
	// Sequence is the node's sequence number, or 0 if there is none. Events are deduplicated by node and sequence.
	Sequence  int64
	SandboxID types.SandboxID
	Project   types.Project
	Message   string
	// Fields are stored together with the project, so the key projectField is reserved.
	Fields map[string]string
	// Metadata is the sandbox's. Once one event has stored it, all events of that sandbox return it.
	Metadata map[string]string
	// Update, if set, is applied to the sandbox's record. Queries do not return it.
	Update *sandboxrecord.Update `json:",omitempty"`
}

// Query selects events. Zero fields do not filter.
type Query struct {
	// Scope selects the projects.
	Scope   types.Scope
	Sandbox types.SandboxID
	Node    types.NodeID
	Type    string
	// Types selects any of several types. Oldest selects the oldest events even without After or Since. Offset skips events at that end.
	Types  []string
	Oldest bool
	Offset int
	// Since is the earliest time of interest.
	Since time.Time
	// After is the last ID that the caller has seen.
	After int64
	// Before, unless it is 0, excludes the events from this ID on.
	Before int64
	// Limit is the number of events to return: 100 if it is 0, and at most 10,000.
	Limit int
}

const (
	defaultLimit = 100
	maxLimit     = 10_000
)

// limit returns the number of events to return.
func (q Query) limit() int {
	if q.Limit <= 0 {
		return defaultLimit
	}
	return min(q.Limit, maxLimit)
}

// forward reports whether the query reads forward from a cursor, instead of selecting the newest events.
func (q Query) forward() bool { return q.Oldest || q.After > 0 || !q.Since.IsZero() }

// truncated returns e with its texts truncated, or ErrInvalid if it has no valid type.
func truncated(e Event) (Event, error) {
	if e.Type == "" || len(e.Type) > maxType {
		return e, errdefs.Invalidf("event type %.80q: must be 1 to %d bytes", e.Type, maxType)
	}
	if e.Time.IsZero() {
		e.Time = time.Now()
	}
	e.ID, e.Time = 0, e.Time.UTC()
	e.Message = truncate(e.Message, maxMessage)
	fields := make(map[string]string, min(len(e.Fields), maxFields)+1)
	for k, v := range e.Fields {
		if len(fields) == maxFields {
			break
		}
		fields[truncate(k, maxType)] = truncate(v, maxField)
	}
	delete(fields, projectField)
	if e.Project != "" {
		fields[projectField] = string(e.Project)
	}
	e.Fields = fields
	return e, nil
}

// projectField stores the project of an event. It is omitted for "default".
const projectField = "project"

// truncate returns s as valid UTF-8 of at most limit bytes.
func truncate(s string, limit int) string {
	s = strings.ToValidUTF8(s[:min(len(s), 4*limit)], string(utf8.RuneError))
	if len(s) <= limit {
		return s
	}
	for limit > 0 && !utf8.RuneStart(s[limit]) {
		limit--
	}
	return s[:limit]
}
