package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/term"
)

// quietLimit is the longest time without a line of output, outside a terminal.
const quietLimit = 15 * time.Second

// status is the output of a run. Between the run's own lines it shows the progress: on one line in a terminal, and otherwise after
// quietLimit. It is safe for concurrent use.
type status struct {
	started time.Time
	// jobs is 0 until the run has been prepared. passed counts tests and subtests.
	jobs, finished, passed atomic.Int64

	mu       sync.Mutex
	out      io.Writer
	terminal bool
	drawn    bool
	written  time.Time
}

func newStatus(out io.Writer, started time.Time) *status {
	f, isFile := out.(*os.File)
	return &status{started: started, out: out, terminal: isFile && term.IsTerminal(int(f.Fd())), written: time.Now()}
}

// Write erases the progress line first.
func (s *status) Write(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.drawn {
		_, _ = io.WriteString(s.out, "\r\x1b[K") // the next write reports an error
	}
	s.drawn, s.written = false, time.Now()
	return s.out.Write(p)
}

// show updates the progress until stop is called.
func (s *status) show(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var updating sync.WaitGroup
	updating.Go(func() {
		for ticks := time.Tick(time.Second); ; s.update() {
			select {
			case <-ctx.Done():
				return
			case <-ticks:
			}
		}
	})
	return func() {
		cancel()
		updating.Wait()
		_, _ = s.Write(nil) // only erases
	}
}

func (s *status) update() {
	text := "Preparing the tests"
	if jobs := s.jobs.Load(); jobs > 0 {
		text = fmt.Sprintf("Testing: %d of %d jobs done, %d tests and subtests passed", s.finished.Load(), jobs, s.passed.Load())
	}
	text = fmt.Sprintf("[%3.0fs] %s", time.Since(s.started).Seconds(), text)
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.terminal:
		_, _ = io.WriteString(s.out, "\r\x1b[K"+text)
		s.drawn = true
	case time.Since(s.written) >= quietLimit:
		_, _ = fmt.Fprintln(s.out, text)
		s.written = time.Now()
	}
}

// passCounter counts the passes in the `go test -json` events that are written to it. It can miss one that spans two writes.
type passCounter struct{ passed *atomic.Int64 }

func (c passCounter) Write(p []byte) (int, error) {
	for line := range bytes.Lines(p) {
		if bytes.Contains(line, []byte(`"Action":"pass"`)) && bytes.Contains(line, []byte(`"Test":`)) {
			c.passed.Add(1)
		}
	}
	return len(p), nil
}
