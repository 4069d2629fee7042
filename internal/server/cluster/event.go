package cluster

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/sandboxrecord"
)

// Event is an entry in the cluster's event history.
type Event struct {
	// ID increases with each event. The history assigns it.
	ID        int64
	Time      time.Time
	Type      string
	NodeID    types.NodeID
	SandboxID types.SandboxID
	// Project owns the event. Cluster-wide events belong to the project "default".
	Project types.Project
	// Sequence is the node's sequence number, or 0 for an event from the server. The history deduplicates events by node and sequence.
	Sequence int64
	Message  string
	Fields   map[string]string
	// Metadata is the sandbox's, if the event is about one. It must not be modified.
	Metadata map[string]string
	// Update, if set, changes the sandbox's record. Queries do not return it.
	Update *sandboxrecord.Update
}

// EventQuery selects events, which are always ordered by ID. The zero value selects the newest. With After or Since it selects the oldest
// from that point, so that a caller can continue from the last ID.
type EventQuery struct {
	// Scope selects the projects. Events sets it.
	Scope     types.Scope
	SandboxID types.SandboxID
	Type      string
	Since     time.Time
	// Types selects any of several types. Oldest selects the oldest events even without After or Since. Offset skips events at that end.
	Types  []string
	Oldest bool
	Offset int
	// After excludes events up to and including this ID. Before, unless it is 0, excludes those from this ID on.
	After, Before int64
	// Limit is 1 to MaxEvents; 0 means 100.
	Limit int
}

// MaxEvents is the maximum number of events that one call returns.
const MaxEvents = 1000

// Events returns the events that match q, ordered by ID.
func (c *Cluster) Events(ctx context.Context, q EventQuery) ([]Event, error) {
	q.Limit = cmp.Or(q.Limit, 100)
	if q.Limit < 1 || q.Limit > MaxEvents {
		return nil, errdefs.Invalidf("limit %d: must be 1 to %d", q.Limit, MaxEvents)
	}
	if q.After < 0 {
		return nil, errdefs.Invalidf("after %d: must be an event ID", q.After)
	}
	q.Scope = types.ScopeOf(ctx)
	out, err := c.History.Query(ctx, q)
	if err != nil {
		return nil, fmt.Errorf("query events: %w", err)
	}
	if len(out) > 0 {
		return out, nil
	}
	if err := checkEventType(q.Type); err != nil {
		return nil, err
	}
	return out, nil
}

// Emit stores an event from the server. It only logs a failure, because the operation has already completed.
func (c *Cluster) Emit(ctx context.Context, e Event) {
	e.Time = time.Now().UTC()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), c.Limits.CallDeadline)
	defer cancel()
	if err := c.AppendEvents(ctx, []Event{e}); err != nil {
		c.Log.LogAttrs(ctx, slog.LevelWarn, "event not stored", slog.String("type", e.Type), ErrAttr(err))
	}
}

// AppendEvents stores events. It adds the project and metadata to events about sandboxes.
func (c *Cluster) AppendEvents(ctx context.Context, events []Event) error {
	for i := range events {
		e := &events[i]
		if e.SandboxID == "" {
			continue
		}
		box, indexed := c.Index.Get(e.SandboxID)
		e.Project = cmp.Or(e.Project, box.Project)
		if e.Metadata == nil && e.Project == box.Project {
			e.Metadata = box.Metadata
		}
		if indexed && e.Sequence == 0 && slices.Contains([]string{"lost", "found", "recovered"}, e.Type) {
			e.Update = sandboxrecord.NewUpdate(&box, nil)
		}
	}
	return c.History.Append(ctx, events)
}

// ErrAttr returns the log attribute for an error.
func ErrAttr(err error) slog.Attr { return slog.String("err", err.Error()) }

// NodeAttr returns the log attribute for a node ID.
func NodeAttr(node types.NodeID) slog.Attr { return slog.String("node_id", string(node)) }

// EmitAll stores several events from the server, and only logs a failure.
func (c *Cluster) EmitAll(ctx context.Context, events []Event) {
	if len(events) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), c.Limits.CallDeadline)
	defer cancel()
	if err := c.AppendEvents(ctx, events); err != nil {
		c.Log.LogAttrs(ctx, slog.LevelWarn, "events not stored", slog.Int("count", len(events)), ErrAttr(err))
	}
}
