package daemon

import (
	"context"
	"errors"
	"fmt"

	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/audit"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/history"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// serverFiles are a server's history and audit log. They outlive its terms.
type serverFiles struct {
	history *history.History
	audit   *audit.Log
}

// openServerFiles opens the history and the audit log, whose head is in st. The caller must close the history. A failure to write the
// audit log raises an event and does not block requests.
func (rs *roles) openServerFiles(ctx context.Context, st *store.Store, replicated bool) (*serverFiles, error) {
	hist, err := history.Open(ctx, history.Config{
		Path: rs.path("server", "history.db"), Logger: rs.log, MaxAge: rs.cfg.EventRetention, MaxEvents: int64(rs.cfg.MaxEvents), Replicated: replicated,
	})
	if err != nil {
		return nil, fmt.Errorf("open history: %w", err)
	}
	log, err := audit.Open(ctx, audit.Config{
		Dir: rs.path("server", "audit"), Heads: st, Log: rs.log, Metrics: rs.metrics, Replicated: replicated,
		MaxAge: rs.cfg.AuditRetention, MaxBytes: int64(rs.cfg.AuditSize), To: rs.cfg.AuditTo, OnWriteError: rs.reportAuditHealth,
	})
	if err != nil {
		return nil, errors.Join(err, hist.Close())
	}
	return &serverFiles{hist, log}, nil
}

func (rs *roles) reportAuditHealth(ctx context.Context, why error) {
	e := cluster.Event{Type: "audit_kept", Message: "audit records are being written again"}
	if why != nil {
		e = cluster.Event{Type: "audit_failing", Message: "cannot write audit records; they are buffered in memory: " + why.Error()}
	}
	if s := rs.leading.Load(); s != nil {
		s.Cluster.Emit(ctx, e)
	}
}

func (f *serverFiles) start(ctx context.Context, loops *errgroup.Group) {
	loops.Go(func() error { return f.history.Run(ctx) })
	loops.Go(func() error { return f.audit.Run(ctx) })
}

// historyWriter is the history itself, or the replication log in front of it.
type historyWriter interface {
	Append(ctx context.Context, events []history.Event) error
	AddUsage(ctx context.Context, batch types.UsageBatch) error
}

// usage reads usage from the history, and stores it through a writer.
type usage struct {
	*history.History

	writer historyWriter
}

// AddUsage stores usage.
func (u usage) AddUsage(ctx context.Context, batch types.UsageBatch) error {
	return u.writer.AddUsage(ctx, batch)
}

// events reads events from the history, and stores them through a writer.
type events struct {
	history *history.History
	writer  historyWriter
}

// Append stores events.
func (e events) Append(ctx context.Context, all []cluster.Event) error {
	out := make([]history.Event, 0, len(all))
	for _, one := range all {
		out = append(out, history.Event{
			Time: one.Time, Type: one.Type, NodeID: one.NodeID, Sequence: one.Sequence, SandboxID: one.SandboxID, Project: one.Project,
			Message: one.Message, Fields: one.Fields, Metadata: one.Metadata, Update: one.Update,
		})
	}
	return e.writer.Append(ctx, out)
}

// Query returns the matching events.
func (e events) Query(ctx context.Context, q cluster.EventQuery) ([]cluster.Event, error) {
	found, err := e.history.Query(ctx, history.Query{
		Scope: q.Scope, Sandbox: q.SandboxID, Type: q.Type, Since: q.Since, After: q.After, Limit: q.Limit, Types: q.Types, Oldest: q.Oldest, Offset: q.Offset,
		Before: q.Before,
	})
	if err != nil {
		return nil, err
	}
	out := make([]cluster.Event, 0, len(found))
	for _, one := range found {
		out = append(out, cluster.Event{
			ID: one.ID, Time: one.Time, Type: one.Type, NodeID: one.NodeID, SandboxID: one.SandboxID, Project: one.Project, Sequence: one.Sequence,
			Message: one.Message, Fields: one.Fields, Metadata: one.Metadata,
		})
	}
	return out, nil
}
