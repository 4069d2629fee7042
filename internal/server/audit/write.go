package audit

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/durable"
)

const (
	// filesKept is the number of files that the retained size and age are divided into. One file is deleted at a time.
	filesKept = 64
	// maxBatch limits the lines in one write.
	maxBatch = 1024
	// maxLine is larger than any valid line, in bytes.
	maxLine = 64 << 10
)

func (l *Log) path(f types.AuditFile) string {
	return filepath.Join(l.cfg.Dir, fmt.Sprintf("%018d.jsonl", f.First))
}

// current returns the file that lines are appended to, or false if there is none yet. It requires mu.
func (l *Log) current() (types.AuditFile, bool) {
	if len(l.head.Files) == 0 {
		return types.AuditFile{}, false
	}
	return l.head.Files[len(l.head.Files)-1], true
}

// tail is the state of a scan for the end of the chain in the last file.
type tail struct {
	head, last position
	// known means that the stored head was found. broken means that the head or a later line is invalid.
	known, broken bool
	size          int64
	// unfinished is the offset of a line without a newline, or -1.
	unfinished int64
}

func (t *tail) add(text []byte, ended bool) error {
	if !ended {
		t.unfinished = t.size
		t.size += int64(len(text))
		return nil
	}
	t.unfinished = -1
	t.size += int64(len(text)) + 1
	if number, _ := numberOf(text); !t.known && number != t.head.line { // skip parsing the many lines before the head
		t.last.line = max(t.last.line, number)
		return nil
	}
	s, ok := parse(text)
	if t.known && (!ok || !s.intact || s.line != t.last.line+1 || s.prev != t.last.hash) {
		t.broken = true
	}
	if !ok {
		return nil
	}
	if s.position == t.head {
		t.known, t.broken = true, !s.intact
	}
	t.last = position{max(t.last.line, s.line), s.hash}
	return nil
}

// resume finds the last line. After a crash the file may have lines beyond the stored head, and a partial line, which is truncated later.
// If the file contradicts the stored head, the chain continues from the head, so that the tampering stays detectable.
func (l *Log) resume(ctx context.Context, head types.AuditHead) error {
	l.head, l.at = head, position{head.Line, head.Hash}
	l.synced = l.at
	f, ok := l.current()
	if !ok {
		return nil
	}
	t := tail{head: l.at, last: position{f.First - 1, f.Prev}, known: head.Line < f.First, unfinished: -1}
	if err := eachLine(ctx, l.path(f), 0, t.add); err != nil {
		return err
	}
	if !t.known || t.broken || head.Closed && (t.last != t.head || t.unfinished >= 0) {
		l.at.line = max(l.at.line, t.last.line)
		l.cfg.Log.LogAttrs(ctx, slog.LevelError, "audit log was modified; run `cloister audit verify` for details", slog.String("path", l.path(f)))
		return nil
	}
	l.at, l.torn = t.last, t.unfinished
	return nil
}

// truncateTorn removes a partial line that a crash or a full disk left. It requires mu.
func (l *Log) truncateTorn() error {
	f, ok := l.current()
	if !ok || l.torn < 0 {
		return nil
	}
	if info, err := os.Stat(l.path(f)); err == nil && info.Size() > l.torn {
		if err := os.Truncate(l.path(f), l.torn); err != nil {
			return fmt.Errorf("truncate a partial line of the audit log: %w", err)
		}
	}
	l.torn = -1
	return nil
}

// write writes the records that are queued now. Later ones may stay queued, or a steady stream would keep mu locked forever. It requires mu.
func (l *Log) write(ctx context.Context) error {
	if l.cfg.Replicated {
		return nil
	}
	left := l.queue.size() + 1 // peek may add a record that reports a loss
	for batch := l.queue.peek(maxBatch); len(batch) > 0 && left > 0; batch = l.queue.peek(maxBatch) {
		left -= len(batch)
		if err := l.prepareFile(ctx); err != nil {
			return err
		}
		var text []byte
		var err error
		at := l.at
		for _, r := range batch {
			if text, at, err = appendLine(text, at, r.Record); err != nil {
				return err
			}
		}
		if err := l.append(text); err != nil {
			return fmt.Errorf("write audit records: %w", err)
		}
		l.at = at
		l.queue.drop(len(batch))
		l.out.send(text)
	}
	return nil
}

// append appends lines to the current file, all or none. It opens the file each time, in case it was replaced or removed. It requires mu.
func (l *Log) append(text []byte) error {
	at, _ := l.current()
	f, err := os.OpenFile(l.path(at), os.O_RDWR|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	err = l.appendTo(f, text)
	return errors.Join(err, f.Close())
}

func (l *Log) appendTo(f *os.File, text []byte) error {
	size, err := f.Seek(0, io.SeekEnd)
	if err != nil {
		return err
	}
	end := []byte{'\n'}
	if size > 0 {
		if _, err := f.ReadAt(end, size-1); err != nil {
			return err
		}
	}
	if end[0] != '\n' { // the last line was truncated, so start a new one
		text = append([]byte{'\n'}, text...)
	}
	if _, err := f.Write(text); err != nil {
		l.torn = size
		return err
	}
	return nil
}

// sync flushes the written lines to disk. It requires mu.
func (l *Log) sync(context.Context) error {
	at, ok := l.current()
	if !ok || l.synced == l.at {
		return nil
	}
	f, err := os.OpenFile(l.path(at), os.O_RDWR, 0)
	if errors.Is(err, fs.ErrNotExist) {
		l.synced = l.at // the file was removed, which Verify reports
		return nil
	}
	if err != nil {
		return fmt.Errorf("flush audit records: %w", err)
	}
	if err := errors.Join(f.Sync(), f.Close()); err != nil {
		return fmt.Errorf("flush audit records: %w", err)
	}
	l.synced = l.at
	return nil
}

// save stores the head if it has changed. It requires mu.
func (l *Log) save(ctx context.Context) error {
	if l.at == (position{l.head.Line, l.head.Hash}) || len(l.head.Files) == 0 {
		return nil
	}
	return l.put(ctx, l.head)
}

// close stores the final head and marks it closed, so that any later line is suspect. It requires mu.
func (l *Log) close(ctx context.Context) error {
	if len(l.head.Files) == 0 || l.head.Closed {
		return nil
	}
	head := l.head
	head.Closed = true
	return l.put(ctx, head)
}

// put syncs the lines and stores a head that points to the last one. It requires mu.
func (l *Log) put(ctx context.Context, head types.AuditHead) error {
	if err := errors.Join(l.truncateTorn(), l.sync(ctx)); err != nil {
		return err
	}
	head.Line, head.Hash = l.at.line, l.at.hash
	if err := l.cfg.Heads.PutAuditHead(ctx, head); err != nil {
		return fmt.Errorf("store the head of the audit log: %w", err)
	}
	l.head = head
	return nil
}

// prepareFile rotates the current file if it is large or old enough. It makes sure that the stored head lists the file and is not closed
// before a line is written. It requires mu.
func (l *Log) prepareFile(ctx context.Context) error {
	if err := l.truncateTorn(); err != nil {
		return err
	}
	f, ok := l.current()
	if ok {
		info, err := os.Stat(l.path(f))
		full := err == nil && info.Size() >= l.cfg.MaxBytes/filesKept
		if !full && time.Since(f.Since) < l.cfg.MaxAge/filesKept {
			if !l.head.Closed {
				return nil
			}
			head := l.head
			head.Closed = false
			return l.reopen(ctx, head)
		}
	}
	return l.rotate(ctx)
}

// reopen stores a head that is no longer closed. It does not advance the head, so that tampering with the last lines stays detectable. It
// requires mu.
func (l *Log) reopen(ctx context.Context, head types.AuditHead) error {
	if err := l.cfg.Heads.PutAuditHead(ctx, head); err != nil {
		return fmt.Errorf("store the head of the audit log: %w", err)
	}
	l.head = head
	return nil
}

// rotate starts a new file and deletes the files beyond the size or age limit. It requires mu.
func (l *Log) rotate(ctx context.Context) error {
	next := types.AuditFile{First: l.at.line + 1, Prev: l.at.hash, Since: time.Now().UTC()}
	if err := os.MkdirAll(l.cfg.Dir, 0o700); err != nil {
		return fmt.Errorf("create the audit log directory: %w", err)
	}
	if info, err := os.Stat(l.path(next)); err == nil && info.Size() > 0 {
		if err := l.putAside(ctx, l.path(next)); err != nil {
			return err
		}
	}
	if err := durable.Write(l.path(next), nil, 0o600); err != nil {
		return fmt.Errorf("create an audit log file: %w", err)
	}
	keep, files := l.firstRetained(), l.head.Files
	if f, ok := l.current(); ok && f.First == next.First { // it has no lines, so replace it
		files = files[:len(files)-1]
	}
	head, gone := l.head, files[:keep]
	head.Closed, head.Files = false, append(slices.Clone(files[keep:]), next)
	if err := l.put(ctx, head); err != nil {
		return err
	}
	for _, f := range gone {
		if err := os.Remove(l.path(f)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			l.cfg.Log.LogAttrs(ctx, slog.LevelWarn, "old audit records not deleted", slog.String("err", err.Error()))
		}
	}
	return nil
}

// firstRetained returns the index of the first file within the limits. It requires mu.
func (l *Log) firstRetained() int {
	files, room := l.head.Files, l.cfg.MaxBytes
	for i, f := range slices.Backward(files) {
		if info, err := os.Stat(l.path(f)); err == nil {
			room -= info.Size()
		}
		if i+1 < len(files) && (room < 0 || time.Since(files[i+1].Since) > l.cfg.MaxAge) {
			return i + 1
		}
	}
	return 0
}

// putAside renames a file that the store does not list. It belongs to another store, or to an earlier state of this one.
func (l *Log) putAside(ctx context.Context, path string) error {
	aside := path + ".aside-" + time.Now().UTC().Format("20060102T150405.000000000Z")
	l.cfg.Log.LogAttrs(ctx, slog.LevelWarn, "audit log file unknown to the store was renamed", slog.String("path", aside))
	if err := durable.Move(path, aside); err != nil {
		return fmt.Errorf("rename an unknown audit log file: %w", err)
	}
	return nil
}

// expire applies the retention limits even if nothing is being written. It requires mu.
func (l *Log) expire(ctx context.Context) error {
	f, ok := l.current()
	aged := ok && l.at.line >= f.First && time.Since(f.Since) >= l.cfg.MaxAge/filesKept
	if !aged && l.firstRetained() == 0 {
		return nil
	}
	return l.rotate(ctx)
}

// eachLine calls do for each line that starts at or after an offset, without its newline. ended is false if the file ends mid-line, or if
// the line exceeds maxLine and continues in the next call. A missing file has no lines.
func eachLine(ctx context.Context, path string, from int64, do func(text []byte, ended bool) error) error {
	f, err := os.Open(path) //nolint:gosec // the server's own file
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // only read
	if _, err := f.Seek(max(0, from-1), io.SeekStart); err != nil {
		return err
	}
	r := bufio.NewReaderSize(f, maxLine)
	for n := 0; ; n++ {
		text, err := r.ReadSlice('\n')
		if err != nil && !errors.Is(err, io.EOF) && !errors.Is(err, bufio.ErrBufferFull) {
			return err
		}
		if len(text) > 0 && (n > 0 || from == 0) {
			line, ended := bytes.CutSuffix(text, []byte{'\n'})
			if err := do(line, ended); err != nil {
				return err
			}
		}
		if errors.Is(err, io.EOF) {
			return nil
		}
		if n%maxBatch == 0 && ctx.Err() != nil {
			return ctx.Err()
		}
	}
}
