package journal

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"modernc.org/sqlite"
	sqlite3 "modernc.org/sqlite/lib"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// maxBatch limits the requests in one transaction, and so the latency of the first one.
const maxBatch = 256

// request is one write in the queue.
type request struct {
	do      func(context.Context, *tx) error
	durable bool
	// reservation is that of WithReservation.
	reservation uint64
	needsDisk   bool // it has raised Totals.ActiveDisk
	err         error
	done        chan struct{} // closed when err is final
}

// tx gives a request the connection and the totals. Both are rolled back if the request fails.
type tx struct {
	conn   *sql.Conn
	stmt   *statements
	totals *Totals
	opt    *Options
}

// commit runs do in a transaction, batched with other queued writes. Once the write is queued it ignores ctx, so that the caller always
// learns the outcome.
func (j *Journal) commit(ctx context.Context, durable bool, do func(context.Context, *tx) error) error {
	if err := ctx.Err(); err != nil {
		return fmt.Errorf("write journal: %w", err)
	}
	r := &request{do: do, durable: durable, done: make(chan struct{})}
	r.reservation, _ = ctx.Value(reservationKey{}).(uint64)
	j.mu.Lock()
	if j.closed {
		j.mu.Unlock()
		return errClosed()
	}
	j.queue = append(j.queue, r)
	j.mu.Unlock()
	ctx = context.WithoutCancel(ctx)
	for {
		select {
		case <-r.done:
			if r.err == nil && r.needsDisk && j.opt.ProvideDisk != nil {
				j.opt.ProvideDisk(j.Totals().ActiveDisk)
			}
			return r.err
		case j.lead <- struct{}{}:
			j.runBatch(ctx)
			<-j.lead
		}
	}
}

// runBatch commits the queued writes in one transaction.
//
// Preconditions: the caller holds lead.
func (j *Journal) runBatch(ctx context.Context) {
	j.mu.Lock()
	n := min(len(j.queue), maxBatch)
	batch := j.queue[:n:n]
	j.queue = j.queue[n:]
	if len(j.queue) == 0 {
		j.queue = nil
	}
	closed := j.closed
	j.mu.Unlock()
	if n == 0 {
		return
	}
	defer func() {
		for _, r := range batch {
			close(r.done)
		}
	}()
	var err error
	if closed {
		err = errClosed()
	} else {
		err = j.transact(ctx, batch)
	}
	for _, r := range batch {
		r.err = j.classifyError(errors.Join(r.err, err))
	}
}

// classifyError turns disk errors into ErrUnavailable. Nothing was written, and the request can be retried.
func (j *Journal) classifyError(err error) error {
	var se *sqlite.Error
	if !errors.As(err, &se) {
		return err
	}
	switch se.Code() & 0xff {
	case sqlite3.SQLITE_FULL:
		return errdefs.Unavailablef("the disk of %s is full: the node recovers automatically once space is freed (%v)", j.path, err)
	case sqlite3.SQLITE_IOERR, sqlite3.SQLITE_READONLY:
		return errdefs.Unavailablef("%s cannot be written: %v", j.path, err)
	}
	return err
}

// transact runs and commits a batch. A failed request rolls back only its own writes.
func (j *Journal) transact(ctx context.Context, batch []*request) (err error) {
	durable := false
	for _, r := range batch {
		durable = durable || r.durable
	}
	if err := j.setMode(ctx, !durable); err != nil {
		return err
	}
	if _, err := j.stmt.begin.ExecContext(ctx); err != nil {
		return fmt.Errorf("begin journal transaction: %w", err)
	}
	sums := *j.totals.Load()
	written := false
	for _, r := range batch {
		if r.err = j.runOne(ctx, r, &sums, len(batch) > 1); r.err == nil {
			written = true
		}
	}
	if !written {
		_, _ = j.stmt.rollback.ExecContext(ctx)
		return nil
	}
	if _, err := j.stmt.end.ExecContext(ctx); err != nil {
		_, _ = j.stmt.rollback.ExecContext(ctx)
		return fmt.Errorf("commit journal %s: %w", j.path, err)
	}
	sums.Version++
	j.totals.Store(&sums)
	return nil
}

func (j *Journal) runOne(ctx context.Context, r *request, sums *Totals, shared bool) error {
	before := *sums
	if shared {
		if _, err := j.stmt.save.ExecContext(ctx); err != nil {
			return fmt.Errorf("begin journal savepoint: %w", err)
		}
	}
	err := r.do(ctx, &tx{conn: j.conn, stmt: &j.stmt, totals: sums, opt: &j.opt})
	if err != nil {
		*sums = before
	}
	r.needsDisk = sums.ActiveDisk > before.ActiveDisk
	sums.noteAdmission(r.reservation, &before)
	if !shared {
		return err
	}
	if err != nil {
		_, _ = j.stmt.undo.ExecContext(ctx)
	}
	if _, rerr := j.stmt.release.ExecContext(ctx); rerr != nil {
		return errors.Join(err, fmt.Errorf("release journal savepoint: %w", rerr))
	}
	return err
}

// setMode selects whether the next commit is synced.
func (j *Journal) setMode(ctx context.Context, soft bool) error {
	if j.soft == soft {
		return nil
	}
	mode := "PRAGMA synchronous = FULL"
	if soft {
		mode = "PRAGMA synchronous = NORMAL"
	}
	if _, err := j.conn.ExecContext(ctx, mode); err != nil {
		return fmt.Errorf("set journal mode: %w", err)
	}
	j.soft = soft
	return nil
}

// Readmit allocates resources for a paused sandbox and marks it as resuming, in one transaction. Errors: ErrExhausted, ErrNotFound, and
// ErrConflict if the sandbox is not paused. Soft.
func (j *Journal) Readmit(ctx context.Context, r Record) (Record, error) {
	r.State = types.StateResuming
	err := j.commit(ctx, false, func(ctx context.Context, t *tx) error {
		old, err := t.get(ctx, r.ID)
		if err != nil {
			return err
		}
		if old.State != types.StatePaused {
			return errdefs.Conflictf("sandbox %s is %s, not %s", r.ID, old.State, types.StatePaused)
		}
		if why := t.totals.without(t.totals.KeptFor(&old)).shortfall(r.NeededToResume(), t.opt.MaxSandboxes); why != "" {
			return errdefs.Exhaustedf("no capacity to resume sandbox %s: %s", r.ID, why)
		}
		old.State = types.StateResuming // only Readmit may make this transition, which follows rejects
		if err := checkTransition(&old, &r); err != nil {
			return err
		}
		old.State, r.Last = types.StatePaused, old.Last
		return t.replace(ctx, &old, &r)
	})
	return r, err
}

// Rollback records a rollback: a pausing sandbox goes straight to resuming from another checkpoint, and keeps its allocated resources.
// Durable.
func (j *Journal) Rollback(ctx context.Context, r Record) (Record, error) {
	r.State, r.RollingBack = types.StateResuming, true
	err := j.commit(ctx, true, func(ctx context.Context, t *tx) error {
		old, err := t.get(ctx, r.ID)
		if err != nil {
			return err
		}
		if old.State != types.StatePausing {
			return errdefs.Conflictf("sandbox %s is %s, not %s", r.ID, old.State, types.StatePausing)
		}
		r.Last = old.Last
		return t.replace(ctx, &old, &r)
	})
	return r, err
}

// Put replaces a sandbox's record and appends changes in one transaction. It is durable if there are changes, and soft otherwise. It
// returns the record with Last updated. Errors: ErrNotFound, and ErrConflict for an invalid state transition or a stale generation.
func (j *Journal) Put(ctx context.Context, r Record, changes ...Change) (Record, error) {
	return j.put(ctx, r, len(changes) > 0, changes)
}

// PutDurable is Put without changes, and durable.
func (j *Journal) PutDurable(ctx context.Context, r Record) (Record, error) {
	return j.put(ctx, r, true, nil)
}

func (j *Journal) put(ctx context.Context, r Record, durable bool, changes []Change) (Record, error) {
	err := j.commit(ctx, durable, func(ctx context.Context, t *tx) error {
		old, err := t.get(ctx, r.ID)
		if err != nil {
			return err
		}
		if err := checkTransition(&old, &r); err != nil {
			return err
		}
		r.Last, r.WasPaused = old.Last, r.State == types.StateStopping && old.Inactive()
		for _, c := range changes {
			if r.Last, err = t.append(ctx, c.after(r.Last)); err != nil {
				return err
			}
		}
		return t.replace(ctx, &old, &r)
	})
	return r, err
}

// replace stores r in place of old, and updates the totals.
func (t *tx) replace(ctx context.Context, old, r *Record) error {
	t.totals.count(old, -1)
	if err := t.claimGPUs(r, old.GPUs); err != nil {
		return err
	}
	t.totals.count(r, 1)
	return t.put(ctx, r)
}

// checkTransition checks that next may replace old.
func checkTransition(old, next *Record) error {
	switch {
	case old.State == types.StatePaused && next.State == types.StateResuming:
		return errdefs.Invalidf("sandbox %s: a paused sandbox must be readmitted before it can resume", old.ID)
	case old.State == types.StateMigrating && !old.WasRunning && next.State == types.StateRunning:
		return errdefs.Invalidf("sandbox %s: a sandbox that was paused before its move must arrive paused", old.ID)
	case old.State != next.State && !old.State.CanBecome(next.State):
		return errdefs.Conflictf("sandbox %s is %s and cannot become %s", old.ID, old.State, next.State)
	case next.Generation < old.Generation:
		return errdefs.Conflictf("sandbox %s has generation %d, newer than %d", old.ID, old.Generation, next.Generation)
	case next.Resources != old.Resources && (old.State != types.StatePaused || old.PausedKind != types.CheckpointFiles):
		return errdefs.Invalidf("sandbox %s: its resources cannot change unless it is paused with its files", old.ID)
	case next.Warm && !old.Warm:
		return errdefs.Invalidf("sandbox %s: a claimed sandbox cannot become warm", old.ID)
	}
	return nil
}

// Forget deletes records and frees their resources. Unknown IDs are not an error. Soft.
func (j *Journal) Forget(ctx context.Context, ids ...types.SandboxID) error {
	return j.commit(ctx, false, func(ctx context.Context, t *tx) error {
		for _, id := range ids {
			old, err := t.get(ctx, id)
			if errors.Is(err, errdefs.ErrNotFound) {
				continue
			}
			if err != nil {
				return err
			}
			if _, err := t.stmt.remove.ExecContext(ctx, string(id)); err != nil {
				return fmt.Errorf("forget sandbox %s: %w", id, err)
			}
			t.totals.count(&old, -1)
		}
		return nil
	})
}

// Acknowledge records that the server has every change up to n, and drops those changes. If n is beyond the last issued number, the journal
// is older than the server's view of it, and numbering continues from n. It is durable in that case, and soft otherwise.
func (j *Journal) Acknowledge(ctx context.Context, n int64) error {
	return j.commit(ctx, n > j.Totals().Sequence, func(ctx context.Context, t *tx) error {
		if n <= t.totals.Acknowledged {
			return nil
		}
		if _, err := t.stmt.trim.ExecContext(ctx, n); err != nil {
			return fmt.Errorf("trim changes up to %d: %w", n, err)
		}
		if _, err := t.stmt.setMeta.ExecContext(ctx, "acknowledged", strconv.FormatInt(n, 10)); err != nil {
			return fmt.Errorf("acknowledge %d: %w", n, err)
		}
		t.totals.Acknowledged = n
		t.totals.Sequence = max(t.totals.Sequence, n)
		t.totals.Oldest = max(t.totals.Oldest, n+1)
		return nil
	})
}

// PutImage records that the node has an image and that its template needs it. Durable.
func (j *Journal) PutImage(ctx context.Context, im Image) error {
	return j.commit(ctx, true, func(ctx context.Context, t *tx) error {
		old, err := t.image(ctx, im.Digest)
		if err != nil {
			return err
		}
		im.Templates, im.Removed = old.Templates, false
		if im.TemplateID != "" && !slices.Contains(im.Templates, im.TemplateID) {
			im.Templates = append(im.Templates, im.TemplateID)
		}
		return t.replaceImage(ctx, &im)
	})
}

// ReleaseImage drops a template's reference to an image. removed means that it was the last one, so the image can be deleted once nothing
// else needs it. Durable.
func (j *Journal) ReleaseImage(ctx context.Context, template types.TemplateID, digest string) (removed bool, err error) {
	err = j.commit(ctx, true, func(ctx context.Context, t *tx) error {
		im, err := t.image(ctx, digest)
		if err != nil {
			return err
		}
		im.Templates = slices.DeleteFunc(im.Templates, func(o types.TemplateID) bool { return o == template })
		im.Removed = len(im.Templates) == 0
		removed = im.Removed
		return t.replaceImage(ctx, &im)
	})
	return removed, err
}

// RemoveImage deletes the record of an image. An unknown digest is not an error. Durable.
func (j *Journal) RemoveImage(ctx context.Context, digest string) error {
	return j.commit(ctx, true, func(ctx context.Context, t *tx) error {
		if _, err := t.stmt.removeImage.ExecContext(ctx, digest); err != nil {
			return fmt.Errorf("remove image %s: %w", digest, err)
		}
		return nil
	})
}
