package history

import (
	"context"
	"database/sql"
	"errors"
	"fmt"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// Update is an entry of the replication log. Its events come from Prepare, and the leader has assigned their IDs.
type Update struct {
	Position int64
	Events   []Event
	Usage    types.UsageBatch
}

// Apply stores updates and the position of the last one in one transaction, so that no update is applied twice.
func (h *History) Apply(ctx context.Context, updates []Update) error {
	all := make([]*batch, len(updates))
	for i, u := range updates {
		all[i] = &batch{events: u.Events, usage: u.Usage}
	}
	if len(all) == 0 {
		return nil
	}
	all[len(all)-1].position = updates[len(all)-1].Position
	if err := h.insert(ctx, all, 0); err != nil {
		return fmt.Errorf("apply the replication log to the history: %w", err)
	}
	return nil
}

func setPosition(ctx context.Context, tx *sql.Tx, position int64) error {
	if position == 0 {
		return nil
	}
	_, err := tx.ExecContext(ctx, "UPDATE log_position SET position = ?", position)
	return err
}

// Position returns the position of the last applied update, or 0 if there was none.
func (h *History) Position(ctx context.Context) (position int64, err error) {
	if err := h.read.QueryRowContext(ctx, "SELECT position FROM log_position").Scan(&position); err != nil {
		return 0, fmt.Errorf("read the history's position: %w", err)
	}
	return position, nil
}

// LastID returns the highest event ID that was ever assigned.
func (h *History) LastID(ctx context.Context) (id int64, err error) {
	if err := h.read.QueryRowContext(ctx, "SELECT coalesce(max(seq), 0) FROM sqlite_sequence WHERE name = 'events'").Scan(&id); err != nil {
		return 0, fmt.Errorf("read the last event ID: %w", err)
	}
	return id, nil
}

// idsPerEra is the number of event IDs between two eras. Eras are Unix times, so IDs stay below 2^53, which JavaScript can represent.
const idsPerEra = 1_000_000

// BeginEra makes the next event IDs higher than those of earlier eras. A restored history lacks the newest IDs, which cursors and the
// receivers of webhooks have already seen.
func (h *History) BeginEra(ctx context.Context, era int64) error {
	_, err := h.write.ExecContext(ctx, "INSERT INTO sqlite_sequence SELECT 'events', 0 WHERE NOT EXISTS (SELECT 1 FROM sqlite_sequence WHERE name = 'events')")
	if err == nil {
		_, err = h.write.ExecContext(ctx, "UPDATE sqlite_sequence SET seq = max(seq, ?) WHERE name = 'events'", era*idsPerEra)
	}
	if err != nil {
		return fmt.Errorf("skip the event IDs of earlier eras: %w", err)
	}
	return nil
}

// Replace atomically replaces the content and the position with those of a file that CopyTo wrote on another server.
func (h *History) Replace(ctx context.Context, path string) (err error) {
	conn, err := h.write.Conn(ctx)
	if err != nil {
		return fmt.Errorf("replace the history: %w", err)
	}
	defer func() { err = errors.Join(err, conn.Close()) }()
	if _, err := conn.ExecContext(ctx, "ATTACH ? AS other", path); err != nil {
		return fmt.Errorf("open the copy of the history: %w", err)
	}
	err = copyTables(ctx, conn)
	_, detachErr := conn.ExecContext(context.WithoutCancel(ctx), "DETACH other")
	if err = errors.Join(err, detachErr); err != nil {
		return fmt.Errorf("replace the history: %w", err)
	}
	return nil
}

func copyTables(ctx context.Context, conn *sql.Conn) error {
	tx, err := conn.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer func() { _ = tx.Rollback() }() // does nothing after a commit
	for _, table := range []string{"events", "sandbox_metadata", "usage", "counted_runs", "log_position", "sandbox_records", "sandbox_commands"} {
		step, exists := "DELETE FROM main."+table, false //nolint:gosec // constant names
		if err := tx.QueryRowContext(ctx, "SELECT count(*) FROM other.sqlite_schema WHERE name = ?", table).Scan(&exists); err != nil {
			return err
		}
		if exists { // a server of 0.5 has no records
			step += "; INSERT INTO main." + table + " SELECT * FROM other." + table
		}
		if _, err := tx.ExecContext(ctx, step); err != nil {
			return err
		}
	}
	return tx.Commit()
}
