package replication

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"go.uber.org/goleak"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/audit"
	"github.com/cloister-dev/cloister/internal/server/history"
	"github.com/cloister-dev/cloister/internal/server/store"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// memoryLog is the replicated log of all servers.
type memoryLog struct {
	mu      sync.Mutex
	entries []store.LogEntry
	// err is the result of each append. With ambiguous, the entry is stored anyway.
	err       error
	ambiguous bool
}

func (l *memoryLog) fail(err error, ambiguous bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.err, l.ambiguous = err, ambiguous
}

func (l *memoryLog) AppendLog(_ context.Context, e store.LogEntry) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(e.Data) > store.MaxLogEntry || e.Position != l.entries[len(l.entries)-1].Position+1 {
		return errdefs.Conflictf("%d bytes at position %d", len(e.Data), e.Position)
	}
	if l.err == nil || l.ambiguous {
		l.entries = append(l.entries, e)
	}
	return l.err
}

func (l *memoryLog) LastLogEntry(context.Context) (store.LogEntry, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.entries[len(l.entries)-1], nil
}

func (l *memoryLog) TrimLog(_ context.Context, before int64) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.entries = slices.DeleteFunc(l.entries, func(e store.LogEntry) bool { return e.Position < before })
	return nil
}

func (l *memoryLog) ReadLog(_ context.Context, after, limit int64) ([]store.LogEntry, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	all := slices.DeleteFunc(slices.Clone(l.entries), func(e store.LogEntry) bool { return e.Position <= after })
	return all[:min(int64(len(all)), limit)], nil
}

// heads stores nothing.
type heads struct{}

func (heads) AuditHead(context.Context) (types.AuditHead, error) {
	return types.AuditHead{}, errdefs.NotFoundf("no head")
}
func (heads) PutAuditHead(context.Context, types.AuditHead) error { return nil }

// server has real files, and follows a memoryLog.
type server struct {
	*Follower

	log *memoryLog
}

// newServer starts a server. Without a leader to copy from, it starts the log.
func newServer(t *testing.T, log *memoryLog, leader *server) *server {
	t.Helper()
	dir, quiet := t.TempDir(), slog.New(slog.DiscardHandler)
	h, historyErr := history.Open(t.Context(), history.Config{Path: filepath.Join(dir, "history.db"), Logger: quiet, Replicated: true})
	a, err := audit.Open(t.Context(), audit.Config{Dir: filepath.Join(dir, "audit"), Heads: heads{}, Log: quiet, MaxAge: time.Hour, MaxBytes: 1 << 30, Replicated: true})
	must(t, errors.Join(historyErr, err))
	if leader == nil {
		first, err := Start(t.Context(), h, a)
		must(t, err)
		log.entries = []store.LogEntry{{Position: store.FirstLogPosition, Data: first}}
	}
	f, err := NewFollower(t.Context(), FollowerConfig{Entries: log, History: h, Audit: a, Dir: dir, Log: quiet, Fetch: func(ctx context.Context) (io.ReadCloser, error) {
		var b bytes.Buffer
		return io.NopCloser(&b), leader.WriteCopy(ctx, &b)
	}})
	must(t, err)
	var running sync.WaitGroup
	running.Go(func() { f.Run(t.Context()) })
	t.Cleanup(func() { running.Wait(); must(t, h.Close()) })
	return &server{f, log}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// catchUp waits until the server has applied the whole log.
func (s *server) catchUp(t *testing.T) {
	t.Helper()
	last, _ := s.log.LastLogEntry(t.Context())
	err := ErrBehind
	for errors.Is(err, ErrBehind) { // it is copying the leader's files
		err = s.Await(t.Context(), last.Position)
	}
	must(t, err)
}

// lead begins a term.
func (s *server) lead(t *testing.T) (w *Writer, end func()) {
	t.Helper()
	s.catchUp(t)
	w, err := NewWriter(t.Context(), s.log, s.Follower)
	must(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	go w.Run(ctx)
	end = func() { cancel(); <-w.stopped }
	t.Cleanup(end)
	return w, end
}

// audited returns the request IDs in the server's audit log.
func (s *server) audited(t *testing.T) (ids []string) {
	t.Helper()
	s.catchUp(t)
	names, _ := filepath.Glob(filepath.Join(s.cfg.Dir, "audit", "*.jsonl"))
	for _, name := range names {
		text, err := os.ReadFile(name)
		must(t, err)
		for line := range bytes.Lines(text) {
			_, rest, _ := bytes.Cut(line, []byte(`"request_id":"`))
			id, _, _ := bytes.Cut(rest, []byte(`"`))
			ids = append(ids, string(id))
		}
	}
	return ids
}

func (s *server) audit(id string) {
	s.cfg.Audit.Add(audit.Record{Time: time.Now(), Key: "k", Operation: "POST /sandboxes", RequestID: id, Status: 201})
}

// handOver sends a server's queued audit records to the leader.
func (s *server) handOver(t *testing.T, to *server, w *Writer) {
	t.Helper()
	must(t, s.cfg.Audit.HandOver(nil, func(all []audit.Pending) error { return errors.Join(to.cfg.Audit.Adopt(all), w.Flush(t.Context())) }))
}

// mirrorTo implements audit.Replicator.
type mirrorTo struct {
	*Writer

	standbys []*server
}

func (m mirrorTo) Mirror(_ context.Context, queued []audit.Pending) (err error) {
	for _, s := range m.standbys {
		err = errors.Join(err, s.cfg.Audit.Adopt(queued))
	}
	return err
}

// A leader responds and fails before it knows that the log has the records. The next leader gets them from up to three servers.
func TestAuditRecordsSurviveTheLeaderOnce(t *testing.T) {
	for _, committed := range []bool{false, true} {
		t.Run(fmt.Sprint("committed=", committed), func(t *testing.T) {
			log := &memoryLog{}
			old := newServer(t, log, nil)
			next, third := newServer(t, log, old), newServer(t, log, old)
			w, end := old.lead(t)
			old.cfg.Audit.Lead(mirrorTo{w, []*server{next, third}})
			old.audit("a")
			old.cfg.Audit.Commit(t.Context())
			log.fail(store.ErrDeposed, committed)
			for _, id := range []string{"b", "c"} {
				old.audit(id)
				must(t, old.cfg.Audit.Secure(t.Context()))
			}
			if w.Flush(t.Context()) == nil {
				t.Fatal("the deposed leader's commit succeeded")
			}
			end()
			log.fail(nil, false)

			w, _ = next.lead(t)
			next.audit("d")
			must(t, w.Flush(t.Context()))
			want := []string{"a", "b", "c", "d"}
			if diff := cmp.Diff(want, next.audited(t)); diff != "" {
				t.Errorf("without the old leader (-want +got):\n%s", diff)
			}
			third.handOver(t, next, w)
			old.handOver(t, next, w)
			for _, s := range []*server{old, next, third} {
				if diff := cmp.Diff(want, s.audited(t)); diff != "" {
					t.Errorf("after the old leader has returned (-want +got):\n%s", diff)
				}
			}
		})
	}
}

// A leader that was frozen during a request learns that it is deposed before it responds.
func TestDeposedLeaderWaitsForTheHandOver(t *testing.T) {
	log := &memoryLog{}
	old := newServer(t, log, nil)
	next := newServer(t, log, old)
	old.audit("a")
	synctest.Test(t, func(t *testing.T) {
		if old.cfg.Audit.Secure(t.Context()) == nil {
			t.Error("a record that only one server has counts as secure")
		}
	})
	secured := make(chan error)
	go func() { secured <- old.cfg.Audit.Secure(t.Context()) }()
	w, _ := next.lead(t)
	old.handOver(t, next, w)
	must(t, <-secured)
	if diff := cmp.Diff([]string{"a"}, next.audited(t)); diff != "" {
		t.Errorf("the next leader's log (-want +got):\n%s", diff)
	}
}

// Servers lead in turn. A server that joins after the log was trimmed copies the leader's files, and ends with the same events.
func TestEventsAreTheSameOnAllServers(t *testing.T) {
	log := &memoryLog{}
	first := newServer(t, log, nil)
	all, total := []*server{first, newServer(t, log, first)}, 0
	for term := range 4 {
		leader := all[term%2]
		w, end := leader.lead(t)
		events := make([]history.Event, 200)
		for i := range events {
			total++
			events[i] = history.Event{Time: time.Now(), Type: "note", Message: strconv.Itoa(total) + string(bytes.Repeat([]byte("x"), 2000))}
		}
		leader.audit(strconv.Itoa(term))
		must(t, w.Append(t.Context(), events))
		all[1-term%2].catchUp(t)
		must(t, w.Trim(t.Context(), w.Position(), w.Position()))
		end()
	}
	if len(log.entries) != 1 {
		t.Errorf("the trimmed log has %d entries", len(log.entries))
	}
	var want []history.Event
	for i, s := range append(all, newServer(t, log, first)) {
		if ids := s.audited(t); !slices.Equal(ids, []string{"0", "1", "2", "3"}) {
			t.Errorf("server %d has the audit records %q", i, ids)
		}
		got, err := s.cfg.History.Query(t.Context(), history.Query{Limit: 1000})
		must(t, err)
		if i == 0 {
			want = got
		}
		if len(got) != total || !cmp.Equal(want, got) {
			t.Errorf("server %d has %d events of %d, or they differ from the first server's", i, len(got), total)
		}
	}
}

// Every batch that the limit allows must fit into an entry together with events and audit lines.
func TestLargestUsageBatchFits(t *testing.T) {
	log := &memoryLog{}
	w, _ := newServer(t, log, nil).lead(t)
	var batch types.UsageBatch
	const long = 1234567890123.4567
	for i := range types.MaxUsageItems {
		name := fmt.Sprintf("p%062d", i)
		batch.Usage = append(batch.Usage, types.Usage{Project: types.Project(name), Since: time.Now(), Sandboxes: long, CPU: long, Memory: long, Disk: long, Worked: long})
		batch.Runs = append(batch.Runs, types.CountedRun{GuestRun: types.GuestRun{Sandbox: types.SandboxID(name[30:]), Guest: 1 << 63}, Used: 1 << 50, At: time.Now()})
	}
	must(t, w.AddUsage(t.Context(), batch))
	if n := len(log.entries); n != 2 || len(log.entries[1].Data) > partBytes {
		t.Errorf("%d entries, the last with %d bytes; want one more, of at most %d", n, len(log.entries[n-1].Data), partBytes)
	}
}

func TestReportsShareACommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newServer(t, &memoryLog{}, nil)
		w, _ := s.lead(t)
		before := w.Position()
		var reports sync.WaitGroup
		for _, node := range []types.NodeID{"aaaaaa", "bbbbbb"} {
			reports.Go(func() {
				if err := w.Append(t.Context(), []history.Event{{Time: time.Now(), Type: "started", NodeID: node, Sequence: 1}}); err != nil {
					t.Error(err)
				}
			})
			s.audit(string(node))
			<-time.After(batchDelay / 4)
		}
		if reports.Wait(); w.Position() != before+1 || len(s.audited(t)) != 2 {
			t.Errorf("%d commits with the audit lines %v, want one with both", w.Position()-before, s.audited(t))
		}

		go func() { _ = w.Append(t.Context(), []history.Event{{Time: time.Now(), Type: "key_created"}}) }() // Position shows the result
		if synctest.Wait(); w.Position() != before+2 {
			t.Error("an event of the server waits for others")
		}
	})
}

func TestRenamedUsageIsReplicated(t *testing.T) {
	log := &memoryLog{}
	w, _ := newServer(t, log, nil).lead(t)
	must(t, w.AddUsage(t.Context(), types.UsageBatch{Renamed: map[types.Project]types.Project{"course": "old"}}))
	if e, err := decode(log.entries[len(log.entries)-1]); err != nil || e.Usage.Renamed["course"] != "old" {
		t.Errorf("the last entry is %+v, %v", e, err)
	}
}
