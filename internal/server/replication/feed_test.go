package replication

import (
	"bytes"
	"context"
	"errors"
	"io"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// feedLeader is the index and the feed of one term.
type feedLeader struct {
	*Feed

	complete chan struct{}
	sequence int64
}

func newFeedLeader(t *testing.T) *feedLeader {
	t.Helper()
	c, err := cluster.New(t.Context(), cluster.Config{})
	must(t, err)
	return &feedLeader{Feed: NewFeed(c.Index), complete: make(chan struct{})}
}

func (l *feedLeader) set(id types.SandboxID, state types.SandboxState) {
	l.sequence++
	l.index.Apply(&cluster.Entry{Sandbox: types.Sandbox{ID: id, State: state}, Sequence: l.sequence}, time.Now())
}

// connect starts the feed of a standby, and waits until it is idle or blocked.
func (l *feedLeader) connect(t *testing.T, w io.Writer) {
	t.Helper()
	go func() { _ = l.Serve(t.Context(), w, func() error { return nil }, l.complete) }()
	synctest.Wait()
}

// wire records what the leader has written.
type wire struct {
	mu      sync.Mutex
	written []byte
}

func (w *wire) Write(p []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.written = append(w.written, p...)
	return len(p), nil
}

// deliver gives a standby what it would receive if the leader died now, and returns the sandboxes of its copy.
func (w *wire) deliver(t *testing.T, to *IndexCopy) (ids []types.SandboxID, known bool) {
	t.Helper()
	w.mu.Lock()
	defer w.mu.Unlock()
	if err := to.Follow(bytes.NewReader(w.written)); !errors.Is(err, io.EOF) {
		t.Fatal(err)
	}
	entries, known := to.Entries()
	for i := range entries {
		ids = append(ids, entries[i].Sandbox.ID)
	}
	slices.Sort(ids)
	return ids, known
}

func TestFlushReachesEveryStandby(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader, standbys := newFeedLeader(t), []*wire{{}, {}}
		leader.set("killed", types.StateRunning)
		close(leader.complete)
		for _, w := range standbys {
			leader.connect(t, w)
		}
		leader.set("killed", types.StateDeleted)
		leader.set("created", types.StateRunning)
		began := time.Now()
		if leader.Flush(); time.Since(began) != 0 {
			t.Errorf("Flush waited %s for a timer", time.Since(began))
		}
		for _, w := range standbys {
			if ids, _ := w.deliver(t, &IndexCopy{}); !slices.Equal(ids, []types.SandboxID{"created"}) {
				t.Errorf("the standby has %q", ids)
			}
		}
	})
}

func TestFeedSendsALargeIndexAndUnflushedChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader, w := newFeedLeader(t), &wire{}
		for i := range 2 * feedChunk {
			leader.set(types.SandboxID(strconv.Itoa(i)), types.StateRunning)
		}
		close(leader.complete)
		leader.connect(t, w)
		leader.set("reported", types.StateRunning)
		<-time.After(feedInterval)
		synctest.Wait()
		if ids, _ := w.deliver(t, &IndexCopy{}); len(ids) != 2*feedChunk+1 {
			t.Errorf("the standby has %d sandboxes", len(ids))
		}
	})
}

// A new leader acknowledges changes before its index has the sandboxes of all nodes.
func TestIncompleteIndexUpdatesTheCopyAndDoesNotReplaceIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		earlier, standby := newFeedLeader(t), &IndexCopy{}
		earlier.set("killed", types.StateRunning)
		earlier.set("unreported", types.StateRunning)
		standby.Set(earlier.index)

		leader, w := newFeedLeader(t), &wire{}
		leader.connect(t, w)
		leader.set("killed", types.StateDeleted)
		leader.set("created", types.StateRunning)
		leader.Flush()
		if ids, _ := w.deliver(t, standby); !slices.Equal(ids, []types.SandboxID{"created", "unreported"}) {
			t.Errorf("before the index is complete, the standby has %q", ids)
		}
		if ids, known := w.deliver(t, &IndexCopy{}); known {
			t.Errorf("a new standby takes %q for the whole index", ids)
		}

		leader.set("inherited", types.StateRunning)
		close(leader.complete)
		synctest.Wait()
		if ids, _ := w.deliver(t, standby); !slices.Equal(ids, []types.SandboxID{"created", "inherited"}) {
			t.Errorf("after the index is complete, the standby has %q", ids)
		}
	})
}

func TestStalledStandbyDelaysOneFlush(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader, healthy := newFeedLeader(t), &wire{}
		close(leader.complete)
		unread, stalled := io.Pipe()
		context.AfterFunc(t.Context(), func() { _ = unread.Close() })
		leader.connect(t, stalled)
		leader.connect(t, healthy)
		for i, want := range []time.Duration{flushTimeout, 0, 0} {
			leader.set(types.SandboxID(strconv.Itoa(i)), types.StateRunning)
			began := time.Now()
			if leader.Flush(); time.Since(began) != want {
				t.Errorf("flush %d took %s; want %s", i, time.Since(began), want)
			}
			if ids, _ := healthy.deliver(t, &IndexCopy{}); len(ids) != i+1 {
				t.Errorf("after flush %d, the other standby has %q", i, ids)
			}
		}
	})
}

func TestClosedConnectionEndsAFlush(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader := newFeedLeader(t)
		close(leader.complete)
		unread, stalled := io.Pipe()
		leader.connect(t, stalled)
		leader.set("created", types.StateRunning)
		time.AfterFunc(flushTimeout/2, func() { _ = unread.Close() })
		began := time.Now()
		if leader.Flush(); time.Since(began) != flushTimeout/2 {
			t.Errorf("Flush took %s", time.Since(began))
		}
	})
}

// A deposed leader that wakes up can store its own index after it has received that of its successor.
func TestNextChangeRestoresAnOverwrittenCopy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		deposed, leader, standby := newFeedLeader(t), newFeedLeader(t), &IndexCopy{}
		deposed.set("stale", types.StateRunning)
		close(leader.complete)
		r, w := io.Pipe()
		context.AfterFunc(t.Context(), func() { _ = w.Close() })
		go func() { _ = standby.Follow(r) }()
		leader.connect(t, w)
		standby.Set(deposed.index)
		leader.set("created", types.StateRunning)
		leader.Flush()
		synctest.Wait()
		if entries, _ := standby.Entries(); len(entries) != 1 || entries[0].Sandbox.ID != "created" {
			t.Errorf("the standby has %+v", entries)
		}
	})
}
