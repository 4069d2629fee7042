package journal

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"modernc.org/sqlite"
	sqlite3 "modernc.org/sqlite/lib"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// Options holds the limits that the journal enforces.
type Options struct {
	// Capacity is the total that all sandboxes may allocate.
	Capacity types.Resources
	// GPUs has the PCI address of each GPU in Capacity.
	GPUs []string
	// MaxSandboxes limits the number of sandboxes. 0 means no limit.
	MaxSandboxes int
	// NodeID is the ID for a new journal, used when a node has lost its journal. If it is empty, a new ID is generated. An existing journal
	// keeps its ID.
	NodeID types.NodeID
	// MaxChanges limits the unacknowledged changes that are retained. 0 means 100,000. The oldest are dropped first, and the server then
	// needs a full report.
	MaxChanges int
	// NoReserve omits the disk space that lets the journal work on a full disk. It is for tests that create hundreds of journals.
	NoReserve bool
	// ProvideDisk, if set, is called with Totals.ActiveDisk before a write that has raised it returns. No lock is held, so it may block.
	ProvideDisk func(bytes int64)
	// OnPut, if set, is called with each record that replaces another. Tests check their invariants with it.
	OnPut func(*Record)
}

// ErrDamaged means that the journal's file is corrupt.
var ErrDamaged = errors.New("damaged")

// Journal is an open journal.
type Journal struct {
	opt  Options
	path string
	db   *sql.DB
	node types.NodeID

	// lead is the lock on the connection.
	lead   chan struct{}
	conn   *sql.Conn
	stmt   statements
	soft   bool // the connection's current mode
	totals atomic.Pointer[Totals]

	mu     sync.Mutex
	queue  []*request
	closed bool
}

// Open opens or creates the journal at path. It returns ErrConflict if another process has it open, and ErrDamaged if the file is corrupt.
func Open(ctx context.Context, path string, opt Options) (*Journal, error) {
	if opt.MaxChanges == 0 {
		opt.MaxChanges = 100_000
	}
	j := &Journal{opt: opt, path: path, lead: make(chan struct{}, 1)}
	if err := j.open(ctx); err != nil {
		_ = j.Close()
		var se *sqlite.Error
		if errors.As(err, &se) && se.Code()&0xff == sqlite3.SQLITE_BUSY {
			return nil, errdefs.Conflictf("the journal %s is in use by another process: stop that one first", path)
		}
		if errors.As(err, &se) && (se.Code()&0xff == sqlite3.SQLITE_NOTADB || se.Code()&0xff == sqlite3.SQLITE_CORRUPT) {
			return nil, fmt.Errorf("%w: journal %s is damaged (%w): restore it from a backup; or move it away, and the next start stops every sandbox "+
				"on this host but keeps templates, keys and history; or start over with `cloister down --purge`", ErrDamaged, path, err)
		}
		return nil, fmt.Errorf("open journal %s: %w", path, err)
	}
	return j, nil
}

func (j *Journal) open(ctx context.Context) error {
	// unix-excl keeps the WAL index in memory from the start. Its file could not be created on a full disk.
	dsn := url.URL{Scheme: "file", Path: j.path, RawQuery: url.Values{"vfs": {"unix-excl"}, "_pragma": {
		"busy_timeout(200)", "locking_mode(EXCLUSIVE)", "journal_mode(WAL)", "synchronous(FULL)", "cache_size(-4096)",
	}}.Encode()}
	db, err := sql.Open("sqlite", dsn.String())
	if err != nil {
		return fmt.Errorf("open database: %w", err)
	}
	j.db = db
	db.SetMaxOpenConns(1)
	if j.conn, err = db.Conn(ctx); err != nil {
		return fmt.Errorf("connect: %w", err)
	}
	if err := migrate(ctx, j.conn); err != nil {
		return err
	}
	if !j.opt.NoReserve {
		_ = j.reserve(ctx) // the journal must open even if the disk is already full
	}
	if err := j.stmt.prepare(ctx, j.conn); err != nil {
		return err
	}
	if err := j.identify(ctx); err != nil {
		return err
	}
	return j.sum(ctx)
}

// identify reads the node's ID, and generates it on first use.
func (j *Journal) identify(ctx context.Context) error {
	fresh := j.opt.NodeID
	if fresh == "" {
		fresh = types.NewNodeID()
	}
	_, err := j.conn.ExecContext(ctx, "INSERT INTO meta VALUES ('node_id', ?) ON CONFLICT DO NOTHING", string(fresh))
	if err != nil {
		return fmt.Errorf("write node id: %w", err)
	}
	var id string
	if err := j.conn.QueryRowContext(ctx, "SELECT value FROM meta WHERE key = 'node_id'").Scan(&id); err != nil {
		return fmt.Errorf("read node id: %w", err)
	}
	j.node = types.NodeID(id)
	return nil
}

// sum computes the totals from the records. They are never stored, so they cannot drift.
func (j *Journal) sum(ctx context.Context) error {
	l := &Totals{Capacity: j.opt.Capacity, MaxKept: j.opt.Capacity, GPUs: j.opt.GPUs, Version: time.Now().UnixNano()} // above that of an earlier process
	var ack string
	err := j.conn.QueryRowContext(ctx, "SELECT value FROM meta WHERE key = 'acknowledged'").Scan(&ack)
	if err != nil && !errors.Is(err, sql.ErrNoRows) {
		return fmt.Errorf("read acknowledged: %w", err)
	}
	if ack != "" {
		if l.Acknowledged, err = strconv.ParseInt(ack, 10, 64); err != nil {
			return fmt.Errorf("read acknowledged: %w", err)
		}
	}
	var oldest, newest sql.NullInt64
	err = j.conn.QueryRowContext(ctx, "SELECT min(sequence), max(sequence) FROM changes").Scan(&oldest, &newest)
	if err != nil {
		return fmt.Errorf("read sequence: %w", err)
	}
	l.Sequence = max(l.Acknowledged, newest.Int64)
	l.Oldest = l.Sequence + 1
	if oldest.Valid {
		l.Oldest = oldest.Int64
	}
	recs, err := j.records(ctx)
	if err != nil {
		return err
	}
	for i := range recs {
		l.count(&recs[i], 1)
	}
	j.totals.Store(l)
	return nil
}

// count adds a record to the totals if sign is 1, and subtracts it if sign is -1.
func (l *Totals) count(r *Record, sign int) {
	change := Amount.add
	if sign < 0 {
		change = Amount.sub
	}
	if r.keepsRoom() && r.NeededToResume().Fits(l.MaxKept) {
		l.Kept = change(l.Kept, r.NeededToResume())
		if r.Cause == types.CauseRestart {
			l.Restarting = change(l.Restarting, r.NeededToResume())
		}
	}
	if r.State.Ended() {
		return
	}
	held := r.Held()
	held.GPUs = l.countGPUs(r, sign > 0)
	l.Allocated = change(l.Allocated, held)
	if !r.Inactive() && !r.Warm {
		l.ActiveDisk += int64(sign) * r.Resources.DiskBytes
	}
	switch {
	case r.Inactive():
		l.Allocated.Sandboxes -= sign
		l.Paused += sign
	case r.Warm:
		l.Warm = change(l.Warm, held)
	case r.State == types.StateCreating:
		l.Creating += sign
	}
}

// Close waits for the current transaction and closes the file.
func (j *Journal) Close() error {
	j.lead <- struct{}{}
	defer func() { <-j.lead }()
	j.mu.Lock()
	done := j.closed
	j.closed = true
	j.mu.Unlock()
	if done || j.db == nil {
		return nil
	}
	j.stmt.close()
	var first error
	if j.conn != nil {
		first = j.conn.Close()
	}
	return errors.Join(first, j.db.Close())
}

// NodeID returns the node's ID, which is fixed when the journal is created.
func (j *Journal) NodeID() types.NodeID { return j.node }

// MaxSandboxes returns the limit on the number of sandboxes, or 0.
func (j *Journal) MaxSandboxes() int { return j.opt.MaxSandboxes }

// Totals returns the totals as of the last transaction.
func (j *Journal) Totals() Totals { return *j.totals.Load() }

// RaiseCapacity raises the capacity after resources have become free on the host. It never lowers it.
func (j *Journal) RaiseCapacity(ctx context.Context, to types.Resources) error {
	return j.commit(ctx, false, func(_ context.Context, t *tx) error {
		have := &t.totals.Capacity
		have.MilliCPU = max(have.MilliCPU, to.MilliCPU)
		have.MemoryBytes = max(have.MemoryBytes, to.MemoryBytes)
		have.DiskBytes = max(have.DiskBytes, to.DiskBytes)
		return nil
	})
}

// Records returns all records, unordered.
func (j *Journal) Records(ctx context.Context) ([]Record, error) {
	release, err := j.take(ctx)
	if err != nil {
		return nil, err
	}
	defer release()
	return j.records(ctx)
}

func (j *Journal) records(ctx context.Context) ([]Record, error) {
	return readAll[Record](ctx, j.conn, "SELECT id, record FROM sandboxes")
}

// Images returns the node's images, unordered.
func (j *Journal) Images(ctx context.Context) ([]Image, error) {
	release, err := j.take(ctx)
	if err != nil {
		return nil, err
	}
	defer release()
	return readAll[Image](ctx, j.conn, "SELECT digest, image FROM images")
}

// Changes returns up to limit changes after the given number, oldest first. complete is false if some of them have been dropped, or if
// after was never issued. The server then needs a full report.
func (j *Journal) Changes(ctx context.Context, after int64, limit int) (changes []Change, complete bool, err error) {
	release, err := j.take(ctx)
	if err != nil {
		return nil, false, err
	}
	defer release()
	l := j.Totals()
	if after > l.Sequence || after+1 < l.Oldest {
		return nil, false, nil
	}
	changes, err = readAll[Change](ctx, j.conn,
		"SELECT sequence, change FROM changes WHERE sequence > ? ORDER BY sequence LIMIT ?", after, limit)
	if err != nil {
		return nil, false, err
	}
	for i := range changes { // there are no gaps
		changes[i].Sequence = after + 1 + int64(i)
	}
	return changes, true, nil
}

// take locks the connection.
func (j *Journal) take(ctx context.Context) (release func(), err error) {
	select {
	case j.lead <- struct{}{}:
	case <-ctx.Done():
		return nil, fmt.Errorf("read journal: %w", ctx.Err())
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.closed {
		<-j.lead
		return nil, errClosed()
	}
	return func() { <-j.lead }, nil
}

func errClosed() error {
	return errdefs.Unavailablef("the journal is closed: the node is shutting down")
}

// readAll reads rows of a key and a JSON value.
func readAll[T any](ctx context.Context, c *sql.Conn, query string, args ...any) ([]T, error) {
	rows, err := c.QueryContext(ctx, query, args...)
	if err != nil {
		return nil, fmt.Errorf("query %q: %w", query, err)
	}
	defer func() { _ = rows.Close() }()
	var out []T
	for rows.Next() {
		var key string
		var raw sql.RawBytes
		if err := rows.Scan(&key, &raw); err != nil {
			return nil, fmt.Errorf("query %q: %w", query, err)
		}
		var v T
		if err := json.Unmarshal(raw, &v); err != nil {
			return nil, fmt.Errorf("journal entry %s: %w", key, err)
		}
		out = append(out, v)
	}
	if err := rows.Err(); err != nil {
		return nil, fmt.Errorf("query %q: %w", query, err)
	}
	return out, nil
}
