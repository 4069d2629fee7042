package audit

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/durable"
	"github.com/cloister-dev/cloister/internal/lib/retry"
)

const (
	// commitTimeout limits how long a request waits for its audit record to be replicated.
	commitTimeout = 5 * time.Second
	// persistTimeout also covers an election, and handOverPoll is the interval of the checks after one.
	persistTimeout = 2 * commitTimeout
	handOverPoll   = 20 * time.Millisecond
	// maxMirrored is the number of queued records beyond which the log is too far behind to be bypassed.
	maxMirrored = 64
	// trySaveTimeout limits the periodic write of the head.
	trySaveTimeout = 250 * time.Millisecond
)

// ErrGap means that lines do not continue this server's copy of the log.
var ErrGap = errors.New("the audit log lacks earlier lines")

// End is the end of the hash chain: the number and the hash of the last line.
type End struct {
	Line int64  `json:"line"`
	Hash string `json:"hash"`
	// Marks identifies the records in the chain. Only the results of Chain have it.
	Marks Marks `json:"marks,omitempty"`
}

// End returns the end of this server's copy.
func (l *Log) End() End {
	l.mu.Lock()
	defer l.mu.Unlock()
	return End{Line: l.at.line, Hash: l.at.hash}
}

// Queued returns a channel that receives a value when records may be queued.
func (l *Log) Queued() <-chan struct{} { return l.queue.filled }

// Replicator protects the queued records of a leader against its failure.
type Replicator interface {
	// Flush returns once a majority of the servers has the queued records on disk, and this server's files have them.
	Flush(ctx context.Context) error
	// Mirror returns once a majority of the servers has the records, which are all queued ones, at least in memory.
	Mirror(ctx context.Context, queued []Pending) error
}

// Lead sets the Replicator, until stop is called.
func (l *Log) Lead(r Replicator) (stop func()) {
	l.replicator.Store(&r)
	return func() { l.replicator.CompareAndSwap(&r, nil) }
}

// Commit waits until a majority of the servers has the queued records on disk. It does nothing on a single server. After a failure the
// records stay queued.
func (l *Log) Commit(ctx context.Context) {
	if r := l.replicator.Load(); r != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), commitTimeout)
		defer cancel()
		_ = (*r).Flush(ctx)
	}
}

// Persist is Commit for a request that has queued a record. If this server has lost the leadership, it waits until the next leader has
// taken the record. After an error, only this server may have it. Errors: ErrUnavailable.
func (l *Log) Persist(ctx context.Context) error {
	if !l.cfg.Replicated {
		return nil
	}
	own := l.queue.lastIssued()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), persistTimeout)
	defer cancel()
	for l.Commit(ctx); l.queue.has(own); {
		if !retry.Wait(ctx, handOverPoll) {
			return errdefs.Unavailablef("no majority of the servers has the audit record")
		}
	}
	return nil
}

// Secure is a faster Persist, which waits for no disk unless a standby fails. The queued records then survive the loss of a minority of the
// servers.
func (l *Log) Secure(ctx context.Context) error {
	if r := l.replicator.Load(); r != nil {
		queued := l.queue.peek(maxMirrored + 1)
		if len(queued) == 0 || len(queued) <= maxMirrored && (*r).Mirror(context.WithoutCancel(ctx), queued) == nil {
			return nil
		}
	}
	return l.Persist(ctx)
}

// Adopt queues records of another server. Chain skips those that the log has already. Errors: ErrExhausted.
func (l *Log) Adopt(records []Pending) error {
	if len(records) > 0 && !l.queue.adopt(records) {
		return errdefs.Exhaustedf("the queue of the audit log is full")
	}
	return nil
}

// Chain calls publish with the lines of the oldest queued records, which continue after an end and have about limit bytes at most. There
// may be none. If publish succeeds, Chain removes the records from the queue and reports whether more are queued.
func (l *Log) Chain(after End, limit int, publish func(lines []byte, end End) error) (more bool, err error) {
	l.draining.Lock()
	defer l.draining.Unlock()
	var text []byte
	at, marks, n := position{after.Line, after.Hash}, slices.Clone(after.Marks), 0
	for _, r := range l.queue.peek(maxBatch) {
		if n++; marks.cover(r.ID) {
			continue
		}
		if text, at, err = appendLine(text, at, r.Record); err != nil {
			return false, err
		}
		if marks = marks.add(r.ID); len(text) >= limit {
			break
		}
	}
	if err := publish(text, End{at.line, at.hash, marks}); err != nil || n == 0 {
		return false, err
	}
	l.queue.drop(n)
	l.out.send(text)
	return l.queue.size() > 0, nil
}

// HandOver calls send with the oldest queued records of a server that is not the leader, except those that are logged. If send succeeds,
// it removes them from the queue.
func (l *Log) HandOver(logged Marks, send func([]Pending) error) error {
	l.draining.Lock()
	defer l.draining.Unlock()
	l.queue.discard(logged)
	records := l.queue.peek(maxBatch)
	err := send(records)
	if err == nil {
		l.queue.drop(len(records))
	}
	return err
}

// Apply appends the lines that Chain produced on the leader. It skips those that it has already. Errors: ErrGap.
func (l *Log) Apply(ctx context.Context, lines []byte) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	var text []byte
	at := l.at
	for line := range bytes.Lines(lines) {
		p, ok := parse(bytes.TrimSuffix(line, []byte{'\n'}))
		switch {
		case !ok || p.line > at.line+1:
			return ErrGap
		case p.line > at.line:
			text, at = append(text, line...), p.position
		}
	}
	if len(text) == 0 {
		return nil
	}
	if err := l.prepareFile(ctx); err != nil {
		return err
	}
	if err := l.append(text); err != nil {
		return fmt.Errorf("write audit records: %w", err)
	}
	l.at = at
	return nil
}

// Sync flushes the applied lines to disk.
func (l *Log) Sync(ctx context.Context) error { return l.do(ctx, l.sync) }

// trySave is save for a replicated log. It gives up quickly, because an election drops the write and Apply waits for mu. The next call repeats it.
func (l *Log) trySave(ctx context.Context) error {
	if err := l.sync(ctx); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, trySaveTimeout)
	defer cancel()
	_ = l.save(ctx)
	return nil
}

// Copy is a consistent copy of a log. Each file has at least Sizes bytes, and the rest does not belong to the copy.
type Copy struct {
	Head  types.AuditHead
	Files []*os.File
	Sizes []int64
}

// Close closes the files.
func (c *Copy) Close() {
	for _, f := range c.Files {
		_ = f.Close() // opened for reading
	}
}

// OpenCopy opens the files of the log, for another server's Replace.
func (l *Log) OpenCopy() (*Copy, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	c := &Copy{Head: l.head}
	c.Head.Line, c.Head.Hash, c.Head.Closed = l.at.line, l.at.hash, false
	for _, file := range l.head.Files {
		f, err := os.Open(l.path(file))
		if errors.Is(err, os.ErrNotExist) {
			continue // Verify reports it
		}
		var info os.FileInfo
		if err == nil {
			c.Files = append(c.Files, f)
			info, err = f.Stat()
		}
		if err != nil {
			c.Close()
			return nil, fmt.Errorf("copy the audit log: %w", err)
		}
		c.Sizes = append(c.Sizes, info.Size())
	}
	return c, nil
}

// Replace replaces the log with a Copy whose files are in dir, which must be on the same file system. It moves them.
func (l *Log) Replace(ctx context.Context, head types.AuditHead, dir string) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := os.MkdirAll(l.cfg.Dir, 0o700); err != nil {
		return fmt.Errorf("create the audit log directory: %w", err)
	}
	replaced := make(map[string]bool)
	for _, f := range head.Files {
		path := l.path(f)
		if err := durable.Move(filepath.Join(dir, filepath.Base(path)), path); err != nil && !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("replace the audit log: %w", err)
		}
		replaced[path] = true
	}
	if err := l.cfg.Heads.PutAuditHead(ctx, head); err != nil {
		return fmt.Errorf("store the head of the audit log: %w", err)
	}
	for _, f := range l.head.Files {
		if !replaced[l.path(f)] {
			_ = os.Remove(l.path(f)) // an unlisted file is never read
		}
	}
	l.torn = -1
	return l.resume(ctx, head)
}
