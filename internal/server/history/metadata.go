package history

import (
	"context"
	"database/sql"
	"encoding/json"
	"fmt"
)

// createMetadataTable adds the table with the metadata of sandboxes. Metadata can be large, so only the latest is stored for a
// sandbox, until that sandbox's last event is removed. This is not a migration step: earlier versions can still open the file.
const createMetadataTable = `
	CREATE TABLE IF NOT EXISTS sandbox_metadata (
		sandbox  TEXT NOT NULL,
		project  TEXT NOT NULL,
		metadata TEXT NOT NULL, -- JSON
		PRIMARY KEY (sandbox, project)
	);
	CREATE TRIGGER IF NOT EXISTS prune_metadata AFTER DELETE ON events
	WHEN old.sandbox_id <> '' AND NOT EXISTS (SELECT 1 FROM events WHERE sandbox_id = old.sandbox_id AND sandbox_id <> '')
	BEGIN
		DELETE FROM sandbox_metadata WHERE sandbox = old.sandbox_id;
	END`

// selectMetadata is the metadata of an event's sandbox. An event never gets the metadata of another project.
const selectMetadata = "(SELECT metadata FROM sandbox_metadata WHERE sandbox = sandbox_id AND project = coalesce(" + projectOf + ", ''))"

// insertMetadata stores the metadata of the events' sandboxes, unless it is stored already and the event has not changed it.
func (h *History) insertMetadata(ctx context.Context, tx *sql.Tx, events []Event) error {
	for i := range events {
		e := &events[i]
		changed := e.Type == "metadata_set"
		if !h.hasMetadata || e.SandboxID == "" || len(e.Metadata) == 0 && !changed {
			continue
		}
		text, err := json.Marshal(e.Metadata)
		if err == nil {
			_, err = tx.ExecContext(ctx, "INSERT INTO sandbox_metadata VALUES (?, ?, ?) ON CONFLICT DO UPDATE SET metadata = excluded.metadata WHERE ?",
				string(e.SandboxID), string(e.Project), string(text), changed)
		}
		if err != nil {
			return fmt.Errorf("insert metadata of sandbox %s: %w", e.SandboxID, err)
		}
	}
	return nil
}
