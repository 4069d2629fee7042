package history

import (
	"context"
	"database/sql"
	"fmt"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// createUsageTable creates the usage table. It is not a migration, so that earlier versions can still open the file.
const createUsageTable = `
	CREATE TABLE IF NOT EXISTS usage (
		span      INTEGER NOT NULL, -- seconds
		since     INTEGER NOT NULL, -- seconds since 1970
		project   TEXT NOT NULL,    -- empty for "default"
		sandboxes REAL NOT NULL,    -- this and the next three times seconds
		cpu       REAL NOT NULL,
		memory    REAL NOT NULL,
		disk      REAL NOT NULL,
		made      INTEGER NOT NULL,
		most      INTEGER NOT NULL,
		PRIMARY KEY (span, since, project)
	) WITHOUT ROWID`

// createRunsTable creates the table of guests whose CPU time has been counted. Ended guests are pruned after some hours.
const createRunsTable = `
	CREATE TABLE IF NOT EXISTS counted_runs (
		sandbox TEXT NOT NULL,
		guest   INTEGER NOT NULL,
		used    INTEGER NOT NULL, -- microseconds
		over    INTEGER NOT NULL,
		at      INTEGER NOT NULL, -- seconds since 1970
		PRIMARY KEY (sandbox, guest)
	) WITHOUT ROWID`

// prepareUsage creates the missing usage tables and columns.
func prepareUsage(ctx context.Context, db *sql.DB) error {
	for _, text := range []string{createUsageTable, createRunsTable} {
		if _, err := db.ExecContext(ctx, text); err != nil {
			return err
		}
	}
	for _, column := range []string{"worked", "gpu"} { // earlier versions leave them at their default
		there := 0
		err := db.QueryRowContext(ctx, "SELECT count(*) FROM pragma_table_info('usage') WHERE name = ?", column).Scan(&there)
		if err == nil && there == 0 {
			_, err = db.ExecContext(ctx, "ALTER TABLE usage ADD COLUMN "+column+" REAL NOT NULL DEFAULT 0")
		}
		if err != nil {
			return err
		}
	}
	return nil
}

const addUsage = `INSERT INTO usage (span, since, project, sandboxes, cpu, memory, disk, made, most, worked, gpu) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)
	ON CONFLICT DO UPDATE SET sandboxes = sandboxes + excluded.sandboxes, cpu = cpu + excluded.cpu, memory = memory + excluded.memory,
	disk = disk + excluded.disk, made = made + excluded.made, most = max(most, excluded.most),
	worked = worked + excluded.worked, gpu = gpu + excluded.gpu`

// usageRetention maps each bucket size to its retention.
func usageRetention() map[time.Duration]time.Duration {
	return map[time.Duration]time.Duration{types.UsageDay: 366 * 24 * time.Hour, types.UsageStep: 7 * 24 * time.Hour}
}

// AddUsage adds each sample to the daily and the short bucket that contain its Since, and returns once that is durable. Errors: those of
// Append.
func (h *History) AddUsage(ctx context.Context, news types.UsageBatch) error {
	if len(news.Usage)+len(news.Runs)+len(news.Renamed) == 0 {
		return nil
	}
	return h.enqueue(ctx, &batch{usage: news, result: make(chan error, 1)})
}

// CountedRuns returns the guests whose CPU time is included in the usage, with the amount counted so far.
func (h *History) CountedRuns(ctx context.Context) ([]types.CountedRun, error) {
	rows, err := h.read.QueryContext(ctx, "SELECT sandbox, guest, used, over, at FROM counted_runs")
	if err != nil {
		return nil, fmt.Errorf("query counted guests: %w", err)
	}
	defer func() { _ = rows.Close() }() // rows.Err below reports what matters
	var out []types.CountedRun
	for rows.Next() {
		var r types.CountedRun
		var guest, used, at int64
		if err := rows.Scan(&r.Sandbox, &guest, &used, &r.Over, &at); err != nil {
			return nil, fmt.Errorf("read counted guest: %w", err)
		}
		r.Guest, r.Used, r.At = uint64(guest), time.Duration(used)*time.Microsecond, time.Unix(at, 0).UTC() //nolint:gosec // the same 64 bits as below
		out = append(out, r)
	}
	return out, rows.Err()
}

func insertUsage(ctx context.Context, tx *sql.Tx, news types.UsageBatch) error {
	all := news.Usage
	for _, r := range news.Runs {
		_, err := tx.ExecContext(ctx, "INSERT OR REPLACE INTO counted_runs (sandbox, guest, used, over, at) VALUES (?, ?, ?, ?, ?)",
			string(r.Sandbox), int64(r.Guest), r.Used.Microseconds(), r.Over, r.At.Unix()) //nolint:gosec // SQLite has no unsigned numbers
		if err != nil {
			return fmt.Errorf("record a counted guest: %w", err)
		}
	}
	for span := range usageRetention() {
		for i := range all {
			u := &all[i]
			_, err := tx.ExecContext(ctx, addUsage, int64(span.Seconds()), u.Since.Truncate(span).Unix(), string(u.Project), u.Sandboxes, u.CPU, u.Memory, u.Disk, u.Made, u.Most, u.Worked, u.GPU)
			if err != nil {
				return fmt.Errorf("add usage: %w", err)
			}
		}
	}
	for from, to := range news.Renamed {
		if _, err := tx.ExecContext(ctx, "UPDATE OR IGNORE usage SET project = ? WHERE project = ?", string(to), string(from)); err != nil {
			return fmt.Errorf("rename the usage of project %s: %w", from, err)
		}
	}
	return nil
}

// Usage returns the usage buckets that match q.
func (h *History) Usage(ctx context.Context, q types.UsageQuery) ([]types.Usage, error) {
	text := "SELECT since, project, sandboxes, cpu, memory, disk, made, most, worked, gpu FROM usage WHERE span = ? AND since >= ? AND since < ?"
	args := []any{int64(q.Span.Seconds()), q.Since.Unix(), q.Until.Unix()}
	if q.Scope.SingleProject() {
		text += " AND project = ?"
		args = append(args, string(q.Scope.Project()))
	}
	rows, err := h.read.QueryContext(ctx, text+" ORDER BY since, project LIMIT ?", append(args, q.Limit)...)
	if err != nil {
		return nil, fmt.Errorf("query usage: %w", err)
	}
	defer func() { _ = rows.Close() }() // rows.Err below reports what matters
	out := []types.Usage{}
	for rows.Next() {
		var u types.Usage
		var since int64
		var project string
		if err := rows.Scan(&since, &project, &u.Sandboxes, &u.CPU, &u.Memory, &u.Disk, &u.Made, &u.Most, &u.Worked, &u.GPU); err != nil {
			return nil, fmt.Errorf("read usage: %w", err)
		}
		u.Since, u.Project = time.Unix(since, 0).UTC(), types.Project(project)
		out = append(out, u)
	}
	if err := rows.Err(); err != nil {
		return nil, fmt.Errorf("query usage: %w", err)
	}
	return out, nil
}

// pruneUsage deletes expired buckets, and guests that are no longer reported.
func (h *History) pruneUsage(ctx context.Context, now time.Time) error {
	runs, err := h.CountedRuns(ctx)
	if err != nil {
		return err
	}
	for _, r := range runs {
		if !r.Expired(now) {
			continue
		}
		if _, err := h.write.ExecContext(ctx, "DELETE FROM counted_runs WHERE sandbox = ? AND guest = ?", string(r.Sandbox), int64(r.Guest)); err != nil { //nolint:gosec // as in insertUsage
			return fmt.Errorf("delete a counted guest: %w", err)
		}
	}
	for span, kept := range usageRetention() {
		if _, err := h.write.ExecContext(ctx, "DELETE FROM usage WHERE span = ? AND since < ?", int64(span.Seconds()), now.Add(-kept).Unix()); err != nil {
			return fmt.Errorf("remove old usage: %w", err)
		}
	}
	return nil
}
