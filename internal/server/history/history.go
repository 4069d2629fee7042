package history

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"
	_ "modernc.org/sqlite" // the "sqlite" driver of database/sql

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

const (
	// maxQueued limits the events that wait for the writer.
	maxQueued = 16 << 10
	// maxAppend limits the events in one batch, and is roughly the size of one transaction.
	maxAppend = 2048
	readers   = 2
)

// Config configures a History.
type Config struct {
	// Path is the database file. Open creates it if necessary.
	Path   string
	Logger *slog.Logger
	// MaxAge and MaxEvents limit retention. 0 means 30 days and 1,000,000 events.
	MaxAge    time.Duration
	MaxEvents int64
	// Replicated prepares the history for Apply.
	Replicated bool
}

// History stores events and usage.
type History struct {
	cfg   Config
	write *sql.DB // one connection, used only by Run after Open
	read  *sql.DB

	capacity *semaphore.Weighted
	queue    chan *batch
	stopped  chan struct{} // closed when Run has returned
	dropped  atomic.Int64
	// hasMetadata and hasRecords mean that those tables exist. Only Open sets them.
	hasMetadata, hasRecords bool
}

// batch is a set of events or usage that is stored atomically. result receives the outcome.
type batch struct {
	events []Event
	usage  types.UsageBatch
	// position is the batch's position in the replication log, or 0.
	position int64
	result   chan error // buffered; nil if no caller waits
}

// weight is the batch's share of the semaphore. It is at least 1, so that every admitted batch fits in the queue.
func (b *batch) weight() int64 { return int64(max(1, len(b.events))) }

// Open opens the history and migrates its schema. Nothing is stored until Run is started.
func Open(ctx context.Context, cfg Config) (*History, error) {
	if cfg.Path == "" || cfg.Logger == nil {
		return nil, errdefs.Invalidf("history: a path and a logger are required")
	}
	if cfg.MaxAge == 0 {
		cfg.MaxAge = types.DefaultEventRetention
	}
	if cfg.MaxEvents == 0 {
		cfg.MaxEvents = types.DefaultMaxEvents
	}
	h := &History{
		cfg: cfg, capacity: semaphore.NewWeighted(maxQueued), queue: make(chan *batch, maxQueued), stopped: make(chan struct{}),
	}
	err := h.open(ctx)
	if damaged(err) {
		if err = h.moveAside(ctx, err); err == nil {
			err = h.open(ctx)
		}
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open history %s: %w", cfg.Path, err), h.Close())
	}
	return h, nil
}

func (h *History) open(ctx context.Context) error {
	if err := os.MkdirAll(filepath.Dir(h.cfg.Path), 0o700); err != nil {
		return fmt.Errorf("create directory: %w", err)
	}
	// Create the file here to set its mode. SQLite copies the mode to its other files.
	f, err := os.OpenFile(h.cfg.Path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	if err := f.Close(); err != nil {
		return err
	}
	if h.write, err = connect(h.cfg.Path, "synchronous(FULL)", "cache_size(-2048)"); err != nil {
		return err
	}
	h.write.SetMaxOpenConns(1)
	version := singleVersion
	if h.cfg.Replicated {
		version++
	}
	if err := migrate(ctx, h.write, version); err != nil {
		return err
	}
	if _, err := h.write.ExecContext(ctx, indexProjects); err != nil { // the disk is full; queries are only slower
		h.cfg.Logger.LogAttrs(ctx, slog.LevelWarn, "project index of events not created", slog.Any("err", err))
	}
	if err := prepareUsage(ctx, h.write); err != nil { // likewise: usage is not stored until the next start
		h.cfg.Logger.LogAttrs(ctx, slog.LevelWarn, "usage table not created", slog.Any("err", err))
	}
	_, err = h.write.ExecContext(ctx, createMetadataTable)
	if h.hasMetadata = err == nil; err != nil { // likewise
		h.cfg.Logger.LogAttrs(ctx, slog.LevelWarn, "events have no sandbox metadata until the next start", slog.Any("err", err))
	}
	_, err = h.write.ExecContext(ctx, createRecordTables)
	if h.hasRecords = err == nil && h.hasMetadata; err != nil { // likewise
		h.cfg.Logger.LogAttrs(ctx, slog.LevelWarn, "sandboxes leave no records until the next start", slog.Any("err", err))
	}
	if err := h.reserve(ctx); err != nil { // a full disk must not prevent opening
		h.cfg.Logger.LogAttrs(ctx, slog.LevelWarn, "disk space for the history not reserved", slog.Any("err", err))
	}
	if h.read, err = connect(h.cfg.Path, "query_only(1)", "cache_size(-1024)"); err != nil {
		return err
	}
	h.read.SetMaxOpenConns(readers)
	h.read.SetMaxIdleConns(1)
	return nil
}

func connect(path string, pragmas ...string) (*sql.DB, error) {
	pragmas = append(pragmas, "busy_timeout(5000)", "journal_mode(WAL)")
	dsn := url.URL{Scheme: "file", Path: path, RawQuery: url.Values{"_pragma": pragmas}.Encode()}
	db, err := sql.Open("sqlite", dsn.String())
	if err != nil {
		return nil, fmt.Errorf("connect: %w", err)
	}
	return db, nil
}

// Close closes the database. Run must have returned.
func (h *History) Close() error {
	var errs []error
	for _, db := range []*sql.DB{h.read, h.write} {
		if db != nil {
			errs = append(errs, db.Close())
		}
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("close history: %w", err)
	}
	return nil
}

// Append stores events and returns once they are durable. It blocks while 16,384 events are queued. Errors: ErrInvalid, ErrExhausted if ctx
// is done while the queue is full, ErrUnavailable after Run has returned.
func (h *History) Append(ctx context.Context, events []Event) error {
	events, err := h.Prepare(ctx, events)
	for len(events) > 0 && err == nil {
		n := min(len(events), maxAppend)
		err, events = h.enqueue(ctx, &batch{events: events[:n], result: make(chan error, 1)}), events[n:]
	}
	return err
}

// Prepare returns a copy of events as Append would store them: truncated, without IDs, and without most of those that are stored already.
// Errors: ErrInvalid.
func (h *History) Prepare(ctx context.Context, events []Event) ([]Event, error) {
	events = h.withoutStored(ctx, events)
	out := make([]Event, len(events))
	for i, e := range events {
		var err error
		if out[i], err = truncated(e); err != nil {
			return nil, err
		}
	}
	return out, nil
}

// enqueue queues a batch and waits until it is written.
func (h *History) enqueue(ctx context.Context, b *batch) error {
	if err := h.capacity.Acquire(ctx, b.weight()); err != nil {
		return fmt.Errorf("%w: %d events are queued for writing: %w", errdefs.ErrExhausted, maxQueued, err)
	}
	select {
	case h.queue <- b: // cannot block: each batch holds at least one unit of the semaphore
	case <-h.stopped:
		return h.closedError()
	}
	select {
	case err := <-b.result:
		return err
	case <-ctx.Done():
		return fmt.Errorf("append to history: %w", ctx.Err())
	case <-h.stopped:
	}
	select {
	case err := <-b.result: // written by Run's final flush
		return err
	default:
		return h.closedError()
	}
}

func (h *History) closedError() error { return errdefs.Unavailablef("the history is closed") }

// Note queues an event without blocking. If 16,384 events are already queued, it drops the event. The number of dropped events is stored
// later, in an event of type "history.dropped".
func (h *History) Note(e Event) {
	e, err := truncated(e)
	if err != nil || !h.capacity.TryAcquire(1) {
		h.dropped.Add(1)
		return
	}
	select {
	case h.queue <- &batch{events: []Event{e}}:
	case <-h.stopped:
		h.dropped.Add(1)
	}
}
