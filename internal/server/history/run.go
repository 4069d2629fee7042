package history

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"time"
)

const (
	pruneEvery = 10 * time.Minute
	// pruneChunk limits the events that one transaction deletes, so that writers never wait long.
	pruneChunk = 5000
	// flushTimeout is the timeout for flushing the queue at shutdown.
	flushTimeout = 5 * time.Second
	// droppedType is the type of the event that counts dropped events.
	droppedType = "history.dropped"
)

const insertEvent = `INSERT INTO events (id, time, type, node_id, sequence, sandbox_id, message, fields)
	VALUES (nullif(?, 0), ?, ?, ?, ?, ?, ?, ?) ON CONFLICT DO NOTHING`

// Run writes queued batches and prunes old events until ctx is done. It flushes the queue before it returns. Write errors go to the callers
// of Append. Run may be called only once.
func (h *History) Run(ctx context.Context) error {
	defer close(h.stopped)
	tick := time.NewTicker(pruneEvery)
	defer tick.Stop()
	h.pruneAndLog(ctx)
	for {
		select {
		case b := <-h.queue:
			h.store(ctx, h.gather(b))
		case <-tick.C:
			h.pruneAndLog(ctx)
		case <-ctx.Done():
			last, cancel := context.WithTimeout(context.WithoutCancel(ctx), flushTimeout)
			defer cancel()
			for len(h.queue) > 0 {
				h.store(last, h.gather(<-h.queue))
			}
			return nil
		}
	}
}

// gather returns first and further queued batches, up to the size of one transaction.
func (h *History) gather(first *batch) []*batch {
	all, n := []*batch{first}, len(first.events)
	for n < maxAppend {
		select {
		case b := <-h.queue:
			all, n = append(all, b), n+len(b.events)
		default:
			return all
		}
	}
	return all
}

// store writes the batches in one transaction and notifies their callers.
func (h *History) store(ctx context.Context, all []*batch) {
	ctx = context.WithoutCancel(ctx) // never abort a write in progress
	dropped := h.dropped.Swap(0)
	err := h.insert(ctx, all, dropped)
	if err != nil {
		h.dropped.Add(dropped)
		h.cfg.Logger.LogAttrs(ctx, slog.LevelError, "events could not be stored", slog.Any("err", err))
	}
	for _, b := range all {
		if b.result != nil {
			b.result <- err
		} else if err != nil {
			h.dropped.Add(int64(len(b.events)))
		}
		h.capacity.Release(b.weight())
	}
}

func (h *History) insert(ctx context.Context, all []*batch, dropped int64) error {
	tx, err := h.write.BeginTx(ctx, nil)
	if err != nil {
		return fmt.Errorf("begin: %w", err)
	}
	defer func() { _ = tx.Rollback() }() // does nothing after a commit
	stmt, err := tx.PrepareContext(ctx, insertEvent)
	if err != nil {
		return fmt.Errorf("prepare: %w", err)
	}
	defer func() { _ = stmt.Close() }() // belongs to the transaction, which reports what matters
	for _, b := range all {
		if err := h.insertEvents(ctx, tx, stmt, b.events); err != nil {
			return err
		}
		if err := h.insertMetadata(ctx, tx, b.events); err != nil {
			return err
		}
		if err := errors.Join(insertUsage(ctx, tx, b.usage), setPosition(ctx, tx, b.position)); err != nil {
			return err
		}
	}
	if dropped > 0 {
		e := Event{Time: time.Now(), Type: droppedType, Message: fmt.Sprintf("%d events were dropped", dropped)}
		if _, err := insertOne(ctx, stmt, &e); err != nil {
			return err
		}
	}
	if err := tx.Commit(); err != nil {
		return fmt.Errorf("commit: %w", err)
	}
	return nil
}

// insertEvents inserts events, and applies the new ones to their sandboxes' records.
func (h *History) insertEvents(ctx context.Context, tx *sql.Tx, stmt *sql.Stmt, events []Event) error {
	records := recordWriter{tx: tx}
	for i := range events {
		inserted, err := insertOne(ctx, stmt, &events[i])
		if inserted && events[i].Update != nil && h.hasRecords {
			err = records.apply(ctx, &events[i])
		}
		if err != nil {
			return err
		}
	}
	return records.flush(ctx)
}

// insertOne reports false if the history has the event already.
func insertOne(ctx context.Context, stmt *sql.Stmt, e *Event) (inserted bool, _ error) {
	var fields sql.NullString
	if len(e.Fields) > 0 {
		text, err := json.Marshal(e.Fields)
		if err != nil {
			return false, fmt.Errorf("encode fields: %w", err)
		}
		fields = sql.NullString{String: string(text), Valid: true}
	}
	sequence := sql.NullInt64{Int64: e.Sequence, Valid: e.Sequence != 0}
	result, err := stmt.ExecContext(ctx, e.ID, e.Time.UnixNano(), e.Type, string(e.NodeID), sequence, string(e.SandboxID), e.Message, fields)
	if err != nil {
		return false, fmt.Errorf("insert event %s: %w", e.Type, err)
	}
	n, _ := result.RowsAffected() // SQLite always knows
	return n > 0, nil
}

func (h *History) pruneAndLog(ctx context.Context) {
	now := time.Now()
	n, err := h.prune(ctx, now)
	err = errors.Join(err, h.pruneUsage(ctx, now))
	switch {
	case err != nil && ctx.Err() == nil:
		h.cfg.Logger.LogAttrs(ctx, slog.LevelWarn, "old events could not be removed", slog.Any("err", err))
	case n > 0:
		h.cfg.Logger.LogAttrs(ctx, slog.LevelDebug, "old events removed", slog.Int64("events", n))
	}
}

// prune deletes the events that exceed MaxAge or MaxEvents, and returns their number.
func (h *History) prune(ctx context.Context, now time.Time) (int64, error) {
	removed := int64(0)
	for {
		byAge, err := h.pruneOnce(ctx, `DELETE FROM events WHERE id IN (SELECT id FROM events WHERE time < ? ORDER BY time LIMIT ?)`,
			now.Add(-h.cfg.MaxAge).UnixNano())
		if err != nil {
			return removed, err
		}
		byCount, err := h.pruneOnce(ctx, `DELETE FROM events WHERE id IN
			(SELECT id FROM events WHERE id <= (SELECT id FROM events ORDER BY id DESC LIMIT 1 OFFSET ?) ORDER BY id LIMIT ?)`, h.cfg.MaxEvents)
		if err != nil {
			return removed, err
		}
		if removed += byAge + byCount; byAge+byCount == 0 {
			return removed, nil
		}
		// Write queued batches between chunks.
		select {
		case b := <-h.queue:
			h.store(ctx, h.gather(b))
		default:
		}
	}
}

func (h *History) pruneOnce(ctx context.Context, query string, bound int64) (int64, error) {
	res, err := h.write.ExecContext(ctx, query, bound, pruneChunk)
	if err != nil {
		return 0, fmt.Errorf("remove events: %w", err)
	}
	n, err := res.RowsAffected()
	if err != nil {
		return 0, fmt.Errorf("remove events: %w", err)
	}
	return n, nil
}
