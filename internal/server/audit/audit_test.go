package audit

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// memoryHeads is an in-memory store of heads.
type memoryHeads struct {
	mu      sync.Mutex
	head    types.AuditHead
	failing error
}

func (m *memoryHeads) AuditHead(context.Context) (types.AuditHead, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.head.Files) == 0 {
		return m.head, errdefs.NotFoundf("no head")
	}
	return m.head, nil
}

func (m *memoryHeads) PutAuditHead(_ context.Context, head types.AuditHead) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.failing == nil {
		m.head = head
	}
	return m.failing
}

func config(tb testing.TB, dir string, heads *memoryHeads) Config {
	tb.Helper()
	return Config{Dir: dir, Heads: heads, Log: slog.New(slog.DiscardHandler), MaxAge: time.Hour, MaxBytes: 1 << 30}
}

// startLog opens a log and runs it. stop shuts it down cleanly.
func startLog(tb testing.TB, cfg Config) (l *Log, stop func()) {
	tb.Helper()
	l, err := Open(tb.Context(), cfg)
	if err != nil {
		tb.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() { defer close(done); _ = l.Run(ctx) }()
	stop = sync.OnceFunc(func() { cancel(); <-done })
	tb.Cleanup(stop)
	return l, stop
}

func numbered(i int) Record {
	return Record{
		Time: time.Date(2026, 1, 1, 0, 0, i, 0, time.UTC), Key: "k1", KeyName: "agents", Role: types.KeySandboxes, Client: "192.0.2.1:4000",
		Operation: "POST /v2/sandboxes", Made: fmt.Sprintf("ibox%d", i), RequestID: fmt.Sprintf("r%d", i), Status: 201,
	}
}

func fill(l *Log, from, n int) {
	for i := range n {
		l.Add(numbered(from + i))
	}
}

func files(tb testing.TB, dir string) []string {
	tb.Helper()
	all, err := filepath.Glob(filepath.Join(dir, "*.jsonl"))
	if err != nil {
		tb.Fatal(err)
	}
	return all
}

func wantIntact(tb testing.TB, l *Log, last int64) {
	tb.Helper()
	r, err := l.Verify(tb.Context())
	if err != nil || r.Found != 0 || r.Last != last {
		tb.Fatalf("%+v, %v; want %d lines and no problem", r, err, last)
	}
}

func TestLogSurvivesRestarts(t *testing.T) {
	dir, heads := filepath.Join(t.TempDir(), "audit"), &memoryHeads{}
	for i := range 3 {
		l, stop := startLog(t, config(t, dir, heads))
		fill(l, 10*i, 10)
		stop()
	}
	l, _ := startLog(t, config(t, dir, heads))
	wantIntact(t, l, 30)
	got, err := l.Query(t.Context(), Query{Limit: 2})
	if err != nil || len(got) != 2 || got[1].Line != 30 || got[1].Made != "ibox29" || got[1].Key != "k1" || !got[1].Time.Equal(numbered(29).Time) {
		t.Errorf("%+v, %v", got, err)
	}
	if got, err = l.Query(t.Context(), Query{After: 4, Limit: 3}); err != nil || len(got) != 3 || got[0].Line != 5 || got[2].Line != 7 {
		t.Errorf("query with After: %+v, %v", got, err)
	}
}

// TestCrash stops the server mid-line, with lines beyond the stored head. That must not look like tampering.
func TestCrash(t *testing.T) {
	dir, heads := t.TempDir(), &memoryHeads{}
	l, stop := startLog(t, config(t, dir, heads))
	fill(l, 0, 5)
	wantIntact(t, l, 5)
	crashed := heads.head
	fill(l, 5, 5)
	stop()
	heads.head = crashed
	path := files(t, dir)[0]
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, text[:len(text)-100], 0o600); err != nil {
		t.Fatal(err)
	}
	l, stop = startLog(t, config(t, dir, heads))
	wantIntact(t, l, 9)
	fill(l, 20, 1)
	wantIntact(t, l, 10)
	stop()
	l, _ = startLog(t, config(t, dir, heads))
	wantIntact(t, l, 10)
}

// TestTruncationWhileStopped removes lines while the server is down. Later writes must not hide that.
func TestTruncationWhileStopped(t *testing.T) {
	for name, change := range map[string]struct {
		do   func(text string) string
		want string
		line int64
	}{
		"the last line":         {func(s string) string { return strings.Join(strings.SplitAfter(s, "\n")[:9], "") }, "line 10 is missing", 10},
		"part of the last line": {func(s string) string { return s[:len(s)-20] }, "cut", 10},
		"all":                   {func(string) string { return "" }, "lines 1 to 10 are missing", 1},
	} {
		t.Run(name, func(t *testing.T) {
			dir, heads := t.TempDir(), &memoryHeads{}
			l, stop := startLog(t, config(t, dir, heads))
			fill(l, 0, 10)
			stop()
			path := files(t, dir)[0]
			text, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(path, []byte(change.do(string(text))), 0o600); err != nil {
				t.Fatal(err)
			}
			for i := range 2 {
				l, stop = startLog(t, config(t, dir, heads))
				r, err := l.Verify(t.Context())
				if err != nil || r.Found == 0 || r.Problems[0].Line != change.line || !strings.Contains(r.Problems[0].What, change.want) {
					t.Errorf("%d: %+v, %v; want %q", i, r, err, change.want)
				}
				fill(l, 10, 10)
				stop()
			}
		})
	}
}

// busyHeads queues a record whenever the head is stored, until none are left.
type busyHeads struct {
	memoryHeads

	log  *Log
	left int
}

func (b *busyHeads) PutAuditHead(ctx context.Context, head types.AuditHead) error {
	if b.left > 0 {
		b.left--
		b.log.Add(numbered(b.left))
	}
	return b.memoryHeads.PutAuditHead(ctx, head)
}

func TestFreezeDoesNotWaitForLaterRecords(t *testing.T) {
	heads := &busyHeads{left: 20}
	cfg := config(t, t.TempDir(), nil)
	cfg.Heads, cfg.MaxAge = heads, time.Nanosecond // each batch starts a file, which stores the head
	l, err := Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	heads.log = l
	const queued = 2*maxBatch + 1
	fill(l, 0, queued)
	if err := l.Freeze(t.Context(), func(context.Context) error { return nil }); err != nil {
		t.Fatal(err)
	}
	if heads.head.Line < queued || heads.left == 0 {
		t.Errorf("wrote %d lines with %d records yet to arrive; want the %d queued ones, before the last arrives", heads.head.Line, heads.left, queued)
	}
}
