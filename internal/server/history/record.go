package history

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/sandboxrecord"
)

// createRecordTables adds the records of sandboxes. A record lasts as long as its sandbox's last event. Its commands have a table of their
// own, so that a report does not read them. This is not a migration step: earlier versions can still open the file.
const createRecordTables = `
	CREATE TABLE IF NOT EXISTS sandbox_records (
		sandbox TEXT NOT NULL,
		project TEXT NOT NULL,
		started INTEGER NOT NULL, -- nanoseconds since 1970
		record  TEXT NOT NULL,    -- JSON
		UNIQUE (sandbox, project)
	);
	CREATE INDEX IF NOT EXISTS records_by_start ON sandbox_records (started, sandbox, project);
	CREATE TABLE IF NOT EXISTS sandbox_commands (
		sandbox  TEXT NOT NULL,
		project  TEXT NOT NULL,
		commands TEXT NOT NULL, -- JSON
		UNIQUE (sandbox, project)
	);
	CREATE TRIGGER IF NOT EXISTS prune_records AFTER DELETE ON events
	WHEN old.sandbox_id <> '' AND NOT EXISTS (SELECT 1 FROM events WHERE sandbox_id = old.sandbox_id AND sandbox_id <> '')
	BEGIN
		DELETE FROM sandbox_records WHERE sandbox = old.sandbox_id;
		DELETE FROM sandbox_commands WHERE sandbox = old.sandbox_id;
	END`

// recordWriter applies the events of one transaction to their records. Consecutive events of a sandbox cost one read and one write.
type recordWriter struct {
	tx      *sql.Tx
	current *sandboxrecord.Record
	// hasCommands means that current has its commands, which are then written too.
	hasCommands bool
}

// apply applies an event that the history did not have.
func (w *recordWriter) apply(ctx context.Context, e *Event) error {
	if w.current == nil || w.current.ID != e.SandboxID || w.current.Project != e.Project {
		if err := w.flush(ctx); err != nil {
			return err
		}
		w.current = &sandboxrecord.Record{ID: e.SandboxID, Project: e.Project}
		if err := w.read(ctx, "SELECT record FROM sandbox_records WHERE sandbox = ? AND project = ?", w.current); err != nil {
			return err
		}
	}
	if a := e.Update.Activity; a != nil && a.Commands != nil && a.Commands.Boot != "" && !w.hasCommands {
		if err := w.read(ctx, selectCommands, &w.current.Latest); err != nil {
			return err
		}
		w.hasCommands = true
	}
	w.current.Apply(&sandboxrecord.Event{Update: e.Update, Type: e.Type, Time: e.Time, Sequence: e.Sequence})
	return nil
}

const selectCommands = "SELECT commands FROM sandbox_commands WHERE sandbox = ? AND project = ?"

func (w *recordWriter) read(ctx context.Context, query string, into any) error {
	return scanJSON(w.tx.QueryRowContext(ctx, query, string(w.current.ID), string(w.current.Project)), into)
}

// scanJSON decodes the only column of a row, if there is one.
func scanJSON(row *sql.Row, into any) error {
	var text []byte
	err := row.Scan(&text)
	if err == nil {
		err = json.Unmarshal(text, into)
	}
	if err != nil && !errors.Is(err, sql.ErrNoRows) {
		return fmt.Errorf("read a sandbox's record: %w", err)
	}
	return nil
}

// flush writes the current record.
func (w *recordWriter) flush(ctx context.Context) error {
	r, hasCommands := w.current, w.hasCommands
	if w.current, w.hasCommands = nil, false; r == nil {
		return nil
	}
	text, err := json.Marshal(r)
	if err == nil {
		_, err = w.tx.ExecContext(ctx, "INSERT INTO sandbox_records VALUES (?, ?, ?, ?) ON CONFLICT DO UPDATE SET started = excluded.started, record = excluded.record",
			string(r.ID), string(r.Project), r.StartedAt.UnixNano(), string(text))
	}
	if err == nil && hasCommands {
		if text, err = json.Marshal(r.Latest); err == nil {
			_, err = w.tx.ExecContext(ctx, "INSERT OR REPLACE INTO sandbox_commands VALUES (?, ?, ?)", string(r.ID), string(r.Project), string(text))
		}
	}
	if err != nil {
		return fmt.Errorf("write the record of sandbox %s: %w", r.ID, err)
	}
	return nil
}

// SandboxRecord returns a sandbox's record with its commands. Errors: ErrNotFound.
func (h *History) SandboxRecord(ctx context.Context, scope types.Scope, id types.SandboxID) (*sandboxrecord.Record, error) {
	found, err := h.selectRecords(ctx, scope, " AND r.sandbox = ?", []any{string(id)}, 1)
	if err != nil {
		return nil, err
	}
	if len(found) == 0 {
		return nil, errdefs.NotFoundf("sandbox %s has no record", id)
	}
	r := &found[0]
	return r, scanJSON(h.read.QueryRowContext(ctx, selectCommands, string(id), string(r.Project)), &r.Latest)
}

// SandboxRecords returns up to q.Limit records without their commands, newest first.
func (h *History) SandboxRecords(ctx context.Context, q sandboxrecord.Query) ([]sandboxrecord.Record, error) {
	where, args := "", []any{}
	if !q.Since.IsZero() {
		where, args = where+" AND r.started >= ?", append(args, q.Since.UnixNano())
	}
	if !q.Until.IsZero() {
		where, args = where+" AND (r.started, r.sandbox) < (?, ?)", append(args, q.Until.UnixNano(), string(q.After))
	}
	for key, value := range q.Metadata {
		pair, _ := json.Marshal(map[string]string{key: value}) // as insertMetadata encodes it
		where, args = where+" AND instr(m.metadata, ?) > 0", append(args, string(pair[1:len(pair)-1]))
	}
	return h.selectRecords(ctx, q.Scope, where, args, q.Limit)
}

func (h *History) selectRecords(ctx context.Context, scope types.Scope, where string, args []any, limit int) ([]sandboxrecord.Record, error) {
	if !h.hasRecords {
		return nil, errdefs.Unavailablef("the history has no records, because its disk was full when the server started: free space, and restart it")
	}
	if scope.SingleProject() {
		where, args = where+" AND r.project = ?", append(args, string(scope.Project()))
	}
	if p := scope.Project(); p != "" {
		var start int64
		if err := h.read.QueryRowContext(ctx, selectProjectStart, string(p)).Scan(&start); err != nil {
			return nil, fmt.Errorf("query records: %w", err)
		}
		if start > 0 {
			where, args = where+" AND NOT EXISTS (SELECT 1 FROM events WHERE sandbox_id = r.sandbox AND sandbox_id <> '' AND id < ?)", append(args, start)
		}
	}
	//nolint:gosec // where has only constants
	rows, err := h.read.QueryContext(ctx, `SELECT r.sandbox, r.project, r.record, m.metadata FROM sandbox_records r
		LEFT JOIN sandbox_metadata m ON m.sandbox = r.sandbox AND m.project = r.project
		WHERE true`+where+" ORDER BY r.started DESC, r.sandbox DESC LIMIT ?", append(args, limit)...)
	if err != nil {
		return nil, fmt.Errorf("query records: %w", err)
	}
	defer func() { _ = rows.Close() }() // rows.Err below reports what matters
	out := make([]sandboxrecord.Record, 0, limit)
	for rows.Next() {
		var text, metadata sql.RawBytes
		out = append(out, sandboxrecord.Record{})
		r := &out[len(out)-1]
		err := rows.Scan((*string)(&r.ID), (*string)(&r.Project), &text, &metadata)
		if err == nil && len(metadata) > 0 {
			err = json.Unmarshal(metadata, &r.Metadata)
		}
		if err = errors.Join(err, json.Unmarshal(text, r)); err != nil {
			return nil, fmt.Errorf("read the record of sandbox %s: %w", r.ID, err)
		}
	}
	if err := rows.Err(); err != nil {
		return nil, fmt.Errorf("query records: %w", err)
	}
	return out, nil
}
