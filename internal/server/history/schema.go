package history

import (
	"context"
	"database/sql"
	"fmt"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// migrations returns the schema migrations. The file's version is the number that it has applied. Never edit a released migration.
func migrations() []string {
	return []string{
		`
		CREATE TABLE events (
			id         INTEGER PRIMARY KEY AUTOINCREMENT,
			time       INTEGER NOT NULL, -- nanoseconds since 1970
			type       TEXT NOT NULL,
			node_id    TEXT NOT NULL,
			sequence   INTEGER,          -- the node's number, NULL where there is none
			sandbox_id TEXT NOT NULL,
			message    TEXT NOT NULL,
			fields     TEXT              -- JSON, NULL where there are none
		);
		CREATE UNIQUE INDEX events_once ON events (node_id, sequence) WHERE sequence IS NOT NULL;
		CREATE INDEX events_by_sandbox ON events (sandbox_id, id) WHERE sandbox_id <> '';
		CREATE INDEX events_by_type ON events (type, id);
		CREATE INDEX events_by_time ON events (time);`,
		`
		CREATE TABLE log_position (position INTEGER NOT NULL);
		INSERT INTO log_position VALUES (0);`,
	}
}

// singleVersion is the schema version that a single server needs. Only a replicated history has the next one, so that versions without
// replication refuse to open it.
const singleVersion = 1

// projectOf is the project of an event, NULL for "default".
const projectOf = "json_extract(fields, '$." + projectField + "')"

// indexProjects indexes events by project. Open adds it to older files. It is not a migration, because earlier versions can still use the
// file, and SQLite maintains the index for them.
const indexProjects = "CREATE INDEX IF NOT EXISTS events_by_project ON events (" + projectOf + ", id) WHERE " + projectOf + " IS NOT NULL"

// migrate applies the pending migrations up to a version, each in its own transaction.
func migrate(ctx context.Context, db *sql.DB, version int) error {
	steps := migrations()
	var have int
	if err := db.QueryRowContext(ctx, "PRAGMA user_version").Scan(&have); err != nil {
		return fmt.Errorf("read schema version: %w", err)
	}
	if have > len(steps) {
		return errdefs.Unsupportedf("the history has schema version %d and this build supports up to %d: run a newer cloister",
			have, len(steps))
	}
	for i := have; i < version; i++ {
		if err := applyMigration(ctx, db, steps[i], i+1); err != nil {
			return fmt.Errorf("migrate to schema version %d: %w", i+1, err)
		}
	}
	return nil
}

func applyMigration(ctx context.Context, db *sql.DB, step string, version int) error {
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return fmt.Errorf("begin: %w", err)
	}
	defer func() { _ = tx.Rollback() }() // does nothing after a commit
	if _, err := tx.ExecContext(ctx, step); err != nil {
		return err
	}
	if _, err := tx.ExecContext(ctx, fmt.Sprintf("PRAGMA user_version = %d", version)); err != nil { // takes no parameters
		return err
	}
	return tx.Commit()
}
