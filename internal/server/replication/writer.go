package replication

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/audit"
	"github.com/cloister-dev/cloister/internal/server/history"
	"github.com/cloister-dev/cloister/internal/server/store"
)

const (
	// partBytes is the size at which the events, or the audit lines, of an entry are complete. Both may exceed it by one request.
	partBytes = store.MaxLogEntry / 6
	// maxQueued limits the waiting requests. Further callers block.
	maxQueued = 4096
	// maxRetained is the size of the log beyond which entries are trimmed although a minority of the servers has not applied them.
	maxRetained = 64 << 20
	// batchDelay is how long audit records and the events of nodes wait for others. No client waits for them, and an immediate commit
	// would compete with the response to the request that caused them.
	batchDelay = 20 * time.Millisecond
	// auditRetry is the delay after the queued audit records could not be committed.
	auditRetry = time.Second
)

// writeLog is the leader's access to the log.
type writeLog interface {
	AppendLog(ctx context.Context, e store.LogEntry) error
	LastLogEntry(ctx context.Context) (store.LogEntry, error)
	TrimLog(ctx context.Context, before int64) error
}

// Writer appends to the log during one term.
type Writer struct {
	log      writeLog
	follower *Follower
	requests chan *request
	stopped  chan struct{}
	// tail belongs to Run.
	tail tail

	mu       sync.Mutex
	position int64
	// sizes are those of the newest entries, ending with the one at position. trimmed is the position of the oldest entry in the store.
	sizes   []int
	trimmed int64
}

// request is the content that one caller waits for. An empty request waits for the queued audit records.
type request struct {
	events []json.RawMessage
	usage  types.UsageBatch
	size   int
	// urgent means that a client may be waiting, so the request does not wait for batchDelay.
	urgent bool
	// position and err are set before done is closed.
	position int64
	err      error
	done     chan struct{}
}

// NewWriter returns the Writer of a new leader, once the server's Follower has applied the whole log.
func NewWriter(ctx context.Context, log writeLog, f *Follower) (*Writer, error) {
	last, err := log.LastLogEntry(ctx)
	if err != nil {
		return nil, err
	}
	e, err := decode(last)
	if err != nil {
		return nil, err
	}
	if err := f.Await(ctx, last.Position); err != nil {
		return nil, fmt.Errorf("catch up with the replication log: %w", err)
	}
	return &Writer{log: log, follower: f, requests: make(chan *request, maxQueued), stopped: make(chan struct{}), tail: e.tail, position: last.Position}, nil
}

// Position returns the position of the last entry.
func (w *Writer) Position() int64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.position
}

// Append returns once a majority of the servers has the events, and this server's history returns them.
func (w *Writer) Append(ctx context.Context, events []history.Event) error {
	events, err := w.follower.cfg.History.Prepare(ctx, events)
	if err != nil || len(events) == 0 {
		return err
	}
	all := []*request{{}}
	for i := range events {
		text, err := json.Marshal(&events[i])
		if err == nil && len(text) > partBytes {
			events[i].Metadata = nil
			text, err = json.Marshal(&events[i])
		}
		if err != nil {
			return fmt.Errorf("encode event %s: %w", events[i].Type, err)
		}
		if all[len(all)-1].size+len(text) > partBytes {
			all = append(all, &request{})
		}
		r := all[len(all)-1]
		r.events, r.size = append(r.events, text), r.size+len(text)
		r.urgent = r.urgent || events[i].Sequence == 0
	}
	return w.submit(ctx, all...)
}

// AddUsage is Append for usage. A batch of at most types.MaxUsageItems samples and runs fills about partBytes.
func (w *Writer) AddUsage(ctx context.Context, batch types.UsageBatch) error {
	return w.submit(ctx, &request{usage: batch, size: partBytes, urgent: true})
}

// Flush is Append for the queued audit records.
func (w *Writer) Flush(ctx context.Context) error { return w.submit(ctx, &request{urgent: true}) }

func (w *Writer) submit(ctx context.Context, all ...*request) error {
	for _, r := range all {
		r.done = make(chan struct{})
		select {
		case w.requests <- r:
		case <-w.stopped:
			return store.ErrDeposed
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	position := int64(0)
	for _, r := range all {
		select {
		case <-r.done:
		case <-w.stopped:
			return store.ErrDeposed
		case <-ctx.Done():
			return ctx.Err()
		}
		if position = r.position; r.err != nil {
			return r.err
		}
	}
	return w.follower.Await(ctx, position)
}

// Run commits the requests and the queued audit records until ctx is done.
func (w *Writer) Run(ctx context.Context) {
	defer close(w.stopped)
	var due <-chan time.Time
	for {
		batch := w.gather(ctx, due)
		if ctx.Err() != nil {
			return
		}
		err := w.commit(ctx, batch)
		if due = nil; err != nil && ctx.Err() == nil {
			w.follower.cfg.Log.LogAttrs(ctx, slog.LevelWarn, "events or audit records not replicated", slog.Any("err", err))
			due = time.After(auditRetry)
		}
		for _, r := range batch {
			r.position, r.err = w.Position(), err
			close(r.done)
		}
	}
}

// gather collects requests until they fill an entry, one is urgent, or the commit is due. Without due, that is batchDelay after the first
// request or audit record.
func (w *Writer) gather(ctx context.Context, due <-chan time.Time) (batch []*request) {
	for size, urgent := 0, false; size < partBytes && (!urgent || len(w.requests) > 0); {
		queued := w.follower.cfg.Audit.Queued()
		if due != nil {
			queued = nil
		}
		select {
		case <-ctx.Done():
			return nil
		case <-due:
			urgent = true
		case r := <-w.requests:
			batch, size, urgent = append(batch, r), size+r.size, urgent || r.urgent
		case <-queued:
		}
		if due == nil {
			due = time.After(batchDelay)
		}
	}
	return batch
}

// commit appends one entry with the batch, and as many as the queued audit records need.
func (w *Writer) commit(ctx context.Context, batch []*request) error {
	var e entry
	for _, r := range batch {
		e.Events = append(e.Events, r.events...)
		e.Usage.Usage, e.Usage.Runs = append(e.Usage.Usage, r.usage.Usage...), append(e.Usage.Runs, r.usage.Runs...)
		if r.usage.Renamed != nil { // a request with usage fills the batch, so there is no other
			e.Usage.Renamed = r.usage.Renamed
		}
	}
	for more := true; more; e = (entry{}) {
		var err error
		more, err = w.follower.cfg.Audit.Chain(w.tail.AuditEnd, partBytes, func(lines []byte, end audit.End) error {
			e.Audit, e.tail = lines, tail{LastEvent: w.tail.LastEvent + int64(len(e.Events)), AuditEnd: end}
			return w.append(ctx, &e)
		})
		if err != nil {
			return err
		}
		more = more && len(w.requests) == 0 // events must not wait for a flood of audit records
	}
	return nil
}

func (w *Writer) append(ctx context.Context, e *entry) error {
	if len(e.Events)+len(e.Audit)+len(e.Usage.Usage)+len(e.Usage.Runs)+len(e.Usage.Renamed) == 0 {
		return nil
	}
	data, err := json.Marshal(e)
	if err != nil {
		return fmt.Errorf("encode a log entry: %w", err)
	}
	if err := w.log.AppendLog(ctx, store.LogEntry{Position: w.Position() + 1, Data: data}); errors.Is(err, context.Canceled) {
		return errdefs.Unavailablef("%v", store.ErrDeposed)
	} else if err != nil {
		return err
	}
	w.tail = e.tail
	w.mu.Lock()
	defer w.mu.Unlock()
	w.position++
	w.sizes = append(w.sizes, len(data))
	return nil
}

// Trim deletes the entries that all servers have stored durably. Beyond 64 MiB, it also deletes those that only a majority has.
func (w *Writer) Trim(ctx context.Context, all, majority int64) error {
	w.mu.Lock()
	before, size := all, 0
	for i, n := range slices.Backward(w.sizes) {
		if size += n; size > maxRetained {
			before = max(all, min(majority, w.position-int64(len(w.sizes)-1-i)))
			break
		}
	}
	before = min(before, w.position)
	done := before <= w.trimmed
	w.mu.Unlock()
	if done {
		return nil
	}
	if err := w.log.TrimLog(ctx, before); err != nil {
		return err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.trimmed, w.sizes = before, slices.Clone(w.sizes[max(0, len(w.sizes)-int(w.position-before)-1):])
	return nil
}
