package history

import (
	"context"
	"database/sql"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// Query returns events ordered by ID. With After or Since it returns the oldest from that point, so that a caller can continue from the
// last ID. Otherwise it returns the newest.
func (h *History) Query(ctx context.Context, q Query) ([]Event, error) {
	text, args := selectEvents(q)
	if !h.hasMetadata {
		text = strings.Replace(text, selectMetadata, "NULL", 1)
	}
	rows, err := h.read.QueryContext(ctx, text, args...)
	if err != nil {
		return nil, fmt.Errorf("query events: %w", err)
	}
	defer func() { _ = rows.Close() }() // rows.Err below reports what matters
	out := []Event{}
	for rows.Next() {
		e, err := scanEvent(rows)
		if err != nil {
			return nil, err
		}
		out = append(out, e)
	}
	if err := rows.Err(); err != nil {
		return nil, fmt.Errorf("query events: %w", err)
	}
	if !q.forward() {
		slices.Reverse(out)
	}
	return out, nil
}

// selectProjectStart selects the event that separates a project from a deleted one of the same name. Retention deletes the older events first.
const selectProjectStart = "SELECT coalesce(max(id), 0) FROM events WHERE type = 'project_deleted' AND json_extract(fields, '$.name') = ?"

// selectEvents returns the statement for q and its arguments.
func selectEvents(q Query) (text string, args []any) {
	var where []string
	add := func(cond string, arg any) {
		where = append(where, cond)
		args = append(args, arg)
	}
	switch project := q.Scope.Project(); {
	case project != "":
		add(projectOf+" = ?", string(project))
		add("id > ("+selectProjectStart+")", string(project))
	case q.Scope.SingleProject():
		where = append(where, projectOf+" IS NULL")
	}
	if q.Sandbox != "" {
		add("sandbox_id = ? AND sandbox_id <> ''", string(q.Sandbox)) // the second condition enables the partial index
	}
	if q.Node != "" {
		add("node_id = ?", string(q.Node))
	}
	if q.Type != "" {
		add("type = ?", q.Type)
	}
	if len(q.Types) > 0 {
		list, _ := json.Marshal(q.Types)                               // strings are always encodable
		add("+type IN (SELECT value FROM json_each(?))", string(list)) // the plus keeps the scan in the order of IDs
	}
	if !q.Since.IsZero() {
		add("time >= ?", q.Since.UnixNano())
	}
	if q.Before > 0 {
		add("id < ?", q.Before)
	}
	if q.After > 0 {
		add("id > ?", q.After)
	}
	var b strings.Builder
	b.WriteString("SELECT id, time, type, node_id, sequence, sandbox_id, message, fields, " + selectMetadata + " FROM events")
	if len(where) > 0 {
		b.WriteString(" WHERE " + strings.Join(where, " AND "))
	}
	b.WriteString(" ORDER BY id")
	if !q.forward() {
		b.WriteString(" DESC")
	}
	b.WriteString(" LIMIT ? OFFSET ?")
	return b.String(), append(args, q.limit(), q.Offset)
}

func scanEvent(rows *sql.Rows) (Event, error) {
	var e Event
	var at int64
	var node, id string
	var sequence sql.NullInt64
	var fields, metadata sql.NullString
	if err := rows.Scan(&e.ID, &at, &e.Type, &node, &sequence, &id, &e.Message, &fields, &metadata); err != nil {
		return e, fmt.Errorf("read event: %w", err)
	}
	e.Time, e.NodeID, e.Sequence, e.SandboxID = time.Unix(0, at).UTC(), types.NodeID(node), sequence.Int64, types.SandboxID(id)
	if fields.Valid {
		if err := json.Unmarshal([]byte(fields.String), &e.Fields); err != nil {
			return e, fmt.Errorf("read event %d: %w", e.ID, err)
		}
		e.Project = types.Project(e.Fields[projectField])
		delete(e.Fields, projectField)
	}
	if metadata.Valid {
		if err := json.Unmarshal([]byte(metadata.String), &e.Metadata); err != nil {
			return e, fmt.Errorf("read metadata of event %d: %w", e.ID, err)
		}
	}
	return e, nil
}
