// Package egresslog stores the egress logs of sandboxes as JSON lines, in at most two files per sandbox.
//
// The egress filter writes the files, and the daemon reads and deletes them. A Dir and a Writer are safe for concurrent use. Writer.mu is
// held across writes to the sandbox's own file, which keeps its entries in order.
package egresslog

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/time/rate"

	"github.com/cloister-dev/cloister/internal/core/types"
)

const (
	// fileBytes is the size at which the current file replaces the previous one.
	fileBytes = 1 << 20
	// A sandbox may log burstEntries at once, and entriesPerSecond in the long run.
	entriesPerSecond = 200
	burstEntries     = 2000

	current, previous = ".jsonl", ".1.jsonl"
)

// Dir is the directory with the logs.
type Dir struct{ root *os.Root }

// Open opens an existing directory. It stays usable after the process has lost access to its parents.
func Open(path string) (*Dir, error) {
	root, err := os.OpenRoot(path)
	if err != nil {
		return nil, fmt.Errorf("open egress logs: %w", err)
	}
	return &Dir{root}, nil
}

// Close closes the directory.
func (d *Dir) Close() { _ = d.root.Close() } // nothing is buffered

// Read returns up to limit entries after the given time, oldest first. A sandbox without a log has none.
func (d *Dir) Read(id types.SandboxID, after time.Time, limit int) ([]types.EgressEntry, error) {
	// The current file comes first, so that a rotation in between repeats entries instead of losing them.
	newer, err := d.content(string(id) + current)
	if err != nil {
		return nil, err
	}
	older, err := d.content(string(id) + previous)
	if err != nil {
		return nil, err
	}
	var out []types.EgressEntry
	lines := slices.AppendSeq(slices.Collect(bytes.Lines(older)), bytes.Lines(newer))
	for _, line := range slices.Backward(lines) { // a client that follows the log needs only its end
		var e types.EgressEntry
		if json.Unmarshal(line, &e) != nil || len(out) > 0 && !e.Time.Before(out[len(out)-1].Time) {
			continue // partly written, or repeated
		}
		if !e.Time.After(after) {
			break
		}
		out = append(out, e)
	}
	slices.Reverse(out)
	return out[:max(0, min(limit, len(out)))], nil
}

// content reads a file, which may be missing. The writer is less privileged than the reader, so neither its type nor its size is trusted.
func (d *Dir) content(name string) ([]byte, error) {
	f, err := d.root.OpenFile(name, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read egress log: %w", err)
	}
	defer func() { _ = f.Close() }() // nothing was written
	if info, err := f.Stat(); err != nil || !info.Mode().IsRegular() {
		return nil, errors.Join(fmt.Errorf("read egress log: %s is not a regular file", name), err)
	}
	return io.ReadAll(io.LimitReader(f, 2*fileBytes))
}

// Prune deletes the logs of the sandboxes for which keep returns false.
func (d *Dir) Prune(keep func(types.SandboxID) bool) error {
	entries, err := fs.ReadDir(d.root.FS(), ".")
	errs := []error{err}
	for _, e := range entries {
		if id, _, _ := strings.Cut(e.Name(), "."); !keep(types.SandboxID(id)) {
			errs = append(errs, d.root.RemoveAll(e.Name()))
		}
	}
	return errors.Join(errs...)
}

// Writer appends to the log of one sandbox. It drops entries that exceed the rate limit or cannot be written, and counts them in the next
// entry.
type Writer struct {
	root  *os.Root
	name  string
	limit *rate.Limiter

	mu      sync.Mutex
	file    *os.File // nil until the first entry
	size    int64
	last    time.Time
	skipped int64
	closed  bool
}

// Writer returns a writer for a sandbox. Call Close when done.
func (d *Dir) Writer(id types.SandboxID) *Writer {
	return &Writer{root: d.root, name: string(id), limit: rate.NewLimiter(entriesPerSecond, burstEntries)}
}

// Append sets the entry's time and writes it.
func (w *Writer) Append(e types.EgressEntry) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if e.Time = time.Now().UTC(); !e.Time.After(w.last) {
		e.Time = w.last.Add(time.Nanosecond)
	}
	e.Skipped = w.skipped
	if !w.limit.Allow() || w.write(&e) != nil {
		w.skipped++
		return
	}
	w.last, w.skipped = e.Time, 0
	if w.closed {
		w.closeFile()
	}
}

// write appends one line. The caller holds mu.
func (w *Writer) write(e *types.EgressEntry) error {
	line, err := json.Marshal(e)
	if err != nil {
		return err
	}
	if w.size >= fileBytes {
		w.closeFile()
		if err := w.root.Rename(w.name+current, w.name+previous); err != nil {
			return err
		}
	}
	if w.file == nil {
		if w.file, err = w.root.OpenFile(w.name+current, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600); err != nil {
			return err
		}
		if w.size, err = w.file.Seek(0, io.SeekEnd); err != nil {
			return err
		}
	}
	n, err := w.file.Write(append(line, '\n'))
	w.size += int64(n)
	return err
}

// Close closes the file. Later entries, such as those of connections that are just ending, are still written.
func (w *Writer) Close() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.closed = true
	w.closeFile()
}

// closeFile closes the current file. The caller holds mu.
func (w *Writer) closeFile() {
	if w.file != nil {
		_ = w.file.Close() // a lost entry must not affect traffic
	}
	w.file, w.size = nil, 0
}
