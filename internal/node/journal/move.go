package journal

import (
	"context"
	"database/sql"
	"errors"
	"fmt"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// Receive is Admit for a sandbox from another node. It replaces a stopped record of the same sandbox, and drops the idempotency key if
// another sandbox here has it. Errors: ErrExhausted, ErrInvalid, and ErrConflict if the sandbox is already here. Soft.
func (j *Journal) Receive(ctx context.Context, r Record) (Record, error) {
	if r.State != types.StateMigrating || !r.Received {
		return r, errdefs.Invalidf("sandbox %s: a received sandbox must be %s, not %q", r.ID, types.StateMigrating, r.State)
	}
	err := j.commit(ctx, false, func(ctx context.Context, t *tx) error {
		old, err := t.get(ctx, r.ID)
		switch {
		case err == nil && !old.State.Ended():
			return errdefs.Conflictf("sandbox %s is already on this node: it is %s", r.ID, old.State)
		case err == nil:
			if _, err := t.stmt.remove.ExecContext(ctx, string(r.ID)); err != nil {
				return fmt.Errorf("replace record %s: %w", r.ID, err)
			}
		case !errors.Is(err, errdefs.ErrNotFound):
			return err
		}
		limit := t.opt.MaxSandboxes
		if r.Inactive() {
			limit = 0
		}
		if why := t.totals.shortfall(r.Held(), limit); why != "" {
			return errdefs.Exhaustedf("no capacity for sandbox %s: %s", r.ID, why)
		}
		if err := t.freeKey(ctx, &r); err != nil {
			return err
		}
		return t.insert(ctx, &r)
	})
	return r, err
}

// freeKey clears a record's idempotency key if another record has it.
func (t *tx) freeKey(ctx context.Context, r *Record) error {
	if r.IdempotencyKey == "" {
		return nil
	}
	_, err := t.read(ctx, t.stmt.byKey, r.IdempotencyKey)
	if errors.Is(err, sql.ErrNoRows) {
		return nil
	}
	r.IdempotencyKey = ""
	return err
}

// Release deletes the record of a sandbox that another node owns, and appends the change that reports this. It returns ErrNotFound if there
// is no such record. Durable.
func (j *Journal) Release(ctx context.Context, id types.SandboxID, c Change) error {
	return j.commit(ctx, true, func(ctx context.Context, t *tx) error {
		old, err := t.get(ctx, id)
		if err != nil {
			return err
		}
		if _, err := t.stmt.remove.ExecContext(ctx, string(id)); err != nil {
			return fmt.Errorf("release sandbox %s: %w", id, err)
		}
		t.totals.count(&old, -1)
		_, err = t.append(ctx, c.after(old.Last))
		return err
	})
}
