package sandboxes

import (
	"context"
	"errors"
	"iter"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/sandboxrecord"
)

const (
	// recordLag limits how long a read waits for the events of changes that the index already has. A node reports them after its response.
	recordLag = 2 * time.Second
	// recordChunk limits the records of one query, so that a report does not occupy the history.
	recordChunk = 1000
)

// RecordReader reads the records of sandboxes from the history.
type RecordReader interface {
	SandboxRecord(ctx context.Context, scope types.Scope, id types.SandboxID) (*sandboxrecord.Record, error)
	SandboxRecords(ctx context.Context, q sandboxrecord.Query) ([]sandboxrecord.Record, error)
}

// Record returns the record of a sandbox, which may have ended. Errors: ErrNotFound.
func (c *Manager) Record(ctx context.Context, id types.SandboxID) (*sandboxrecord.Record, error) {
	return c.currentRecord(ctx, id, time.Now().Add(recordLag))
}

func (c *Manager) currentRecord(ctx context.Context, id types.SandboxID, deadline time.Time) (*sandboxrecord.Record, error) {
	scope := types.ScopeOf(ctx)
	for tries := 1; ; tries++ {
		r, err := c.records.SandboxRecord(ctx, scope, id)
		box, indexed := c.cluster.Index.Get(id)
		behind := err == nil && c.lags(r) || errors.Is(err, errdefs.ErrNotFound) && indexed && scope.Sees(box.Project)
		if !behind || time.Now().After(deadline) || !retry.Wait(ctx, time.Duration(tries)*5*time.Millisecond) {
			return r, err
		}
	}
}

// lags reports whether a sandbox has ended or paused, and its record does not show that yet.
func (c *Manager) lags(r *sandboxrecord.Record) bool {
	if r.End != "" {
		return false
	}
	box, ok := c.cluster.Index.Get(r.ID)
	return ok && (box.State.Ended() || box.State == types.StatePaused && box.Generation > r.Generation)
}

// Records iterates over the records of the sandboxes that match q, newest first and without their commands. It ignores q.Limit and
// q.OldestFirst. until, unless it is zero, excludes the sandboxes that started from then on. Errors: ErrInvalid.
func (c *Manager) Records(ctx context.Context, q ListQuery, until time.Time) (iter.Seq2[*sandboxrecord.Record, error], error) {
	match, err := c.matcher(ctx, q)
	if err != nil {
		return nil, err
	}
	from := sandboxrecord.Query{Scope: match.scope, Since: q.StartedAfter, Until: until, Metadata: q.Metadata, Limit: recordChunk}
	if q.Next != "" {
		at, id, err := cluster.DecodeNext(q.Next)
		if err != nil {
			return nil, err
		}
		from.Until, from.After = time.Unix(0, at), types.SandboxID(id)
	}
	return func(yield func(*sandboxrecord.Record, error) bool) {
		if err := c.scanRecords(ctx, from, func(r *sandboxrecord.Record) bool {
			box := types.Sandbox{
				ID: r.ID, Project: r.Project, NodeID: r.NodeID, TemplateID: r.TemplateID, TemplateName: r.TemplateName, State: r.State, StartedAt: r.StartedAt, Metadata: r.Metadata,
			}
			return !match.all(&box) || yield(r, nil)
		}); err != nil {
			yield(nil, err)
		}
	}, nil
}

func (c *Manager) scanRecords(ctx context.Context, q sandboxrecord.Query, visit func(*sandboxrecord.Record) bool) error {
	for deadline := time.Now().Add(recordLag); ; {
		chunk, err := c.records.SandboxRecords(ctx, q)
		if err != nil {
			return err
		}
		for i := range chunk {
			r := &chunk[i]
			if c.lags(r) {
				if r, err = c.currentRecord(ctx, r.ID, deadline); err != nil {
					return err
				}
				r.Latest = nil
			}
			if !visit(r) {
				return nil
			}
		}
		if len(chunk) < q.Limit {
			return nil
		}
		q.Until, q.After = chunk[len(chunk)-1].StartedAt, chunk[len(chunk)-1].ID
	}
}
