package replication

import (
	"context"
	"encoding/gob"
	"errors"
	"io"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

const (
	// feedInterval is how long changes are collected before they are sent, unless Flush is called.
	feedInterval = 100 * time.Millisecond
	// flushTimeout is how long a write to a standby can delay Flush.
	flushTimeout = 100 * time.Millisecond
	// feedChunk is the number of entries in one message.
	feedChunk = 1024
)

// feedMessage is one message of a feed. Complete is set on the message that completes the index, and on all later ones.
type feedMessage struct {
	Entries  []*cluster.Entry
	Complete bool
}

// Feed streams the leader's sandbox index to the standbys.
type Feed struct {
	index *cluster.Index

	mu      sync.Mutex
	streams map[*stream]struct{}
}

type changes map[types.SandboxID]*cluster.Entry

// stream is the feed of one standby, which is written in rounds. Feed.mu guards it.
type stream struct {
	// due has capacity 1 and starts the next round early.
	due chan struct{}
	// unsent has the changes for the next round.
	unsent changes
	// current and next are closed when the latest round and the one after it have been written.
	current, next chan struct{}
	// began is the start of the round that is being written, or zero.
	began time.Time
}

// NewFeed returns the feed of an index.
func NewFeed(index *cluster.Index) *Feed {
	f := &Feed{index: index, streams: make(map[*stream]struct{})}
	index.Watch(func(e *cluster.Entry) {
		f.mu.Lock()
		defer f.mu.Unlock()
		for s := range f.streams {
			s.unsent[e.Sandbox.ID] = e
		}
	})
	return f
}

// Flush returns once the earlier changes of the index are written to the connection of each standby. It waits up to flushTimeout, and
// not at all for a standby whose connection has been blocked for that long.
func (f *Feed) Flush() {
	timeout := time.After(flushTimeout)
	for _, written := range f.hurry() {
		select {
		case <-written:
		case <-timeout:
			return
		}
	}
}

// hurry starts a round on each stream that has unsent changes, and returns the rounds that Flush must wait for.
func (f *Feed) hurry() (rounds []chan struct{}) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for s := range f.streams {
		round := s.current
		if len(s.unsent) > 0 {
			round = s.next
			select {
			case s.due <- struct{}{}:
			default:
			}
		}
		if s.began.IsZero() || time.Since(s.began) < flushTimeout {
			rounds = append(rounds, round)
		}
	}
	return rounds
}

// Serve writes the index and then its changes to w, until a write fails or ctx is done. It calls flush after each round. complete is
// closed once the index has all sandboxes, which is a while after an election.
func (f *Feed) Serve(ctx context.Context, w io.Writer, flush func() error, complete <-chan struct{}) error {
	s := &stream{due: make(chan struct{}, 1), unsent: make(changes), current: make(chan struct{}), next: make(chan struct{}), began: time.Now()}
	f.mu.Lock()
	f.streams[s] = struct{}{}
	f.mu.Unlock()
	defer func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		delete(f.streams, s)
		close(s.next)
	}()
	out, tick := feedEncoder{Encoder: gob.NewEncoder(w)}, time.Tick(feedInterval)
	for entries, whole := f.index.Entries(), false; ; entries = f.beginRound(s) {
		err := errors.Join(out.writeRound(entries, whole), flush())
		if f.endRound(s); err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return nil
		case <-complete:
			complete, whole = nil, true
		case <-s.due:
		case <-tick:
		}
	}
}

func (f *Feed) beginRound(s *stream) []*cluster.Entry {
	f.mu.Lock()
	defer f.mu.Unlock()
	entries := slices.Collect(maps.Values(s.unsent))
	s.unsent, s.current, s.next, s.began = make(changes), s.next, make(chan struct{}), time.Now()
	return entries
}

func (f *Feed) endRound(s *stream) {
	f.mu.Lock()
	defer f.mu.Unlock()
	s.began = time.Time{}
	close(s.current)
}

// feedEncoder writes the messages of one stream.
type feedEncoder struct {
	*gob.Encoder

	complete bool
}

// writeRound writes entries. whole means that they and those of the earlier rounds are the whole index.
func (e *feedEncoder) writeRound(entries []*cluster.Entry, whole bool) error {
	for chunk := range slices.Chunk(entries, feedChunk) {
		if err := e.Encode(feedMessage{Entries: chunk, Complete: e.complete}); err != nil {
			return err
		}
	}
	if !whole || e.complete {
		return nil
	}
	e.complete = true
	return e.Encode(feedMessage{Complete: true})
}

// IndexCopy is a standby's copy of the leader's sandbox index. The zero value is an empty copy.
type IndexCopy struct {
	mu      sync.Mutex
	entries changes
}

// Follow applies a feed until it fails. It updates the previous content until it has received a whole index, which then replaces it.
func (c *IndexCopy) Follow(feed io.Reader) error {
	for in, next := gob.NewDecoder(feed), make(changes); ; {
		var m feedMessage
		if err := in.Decode(&m); err != nil {
			return err
		}
		c.mu.Lock()
		next.apply(m.Entries)
		if m.Complete {
			c.entries = next
		} else if c.entries != nil {
			c.entries.apply(m.Entries)
		}
		c.mu.Unlock()
	}
}

func (c changes) apply(entries []*cluster.Entry) {
	for _, e := range entries {
		if c[e.Sandbox.ID] = e; e.Sandbox.State.Ended() && !cluster.IsLostWithNode(e) && !e.Sandbox.Recoverable() {
			delete(c, e.Sandbox.ID)
		}
	}
}

// Set replaces the content with the index of this server's own term.
func (c *IndexCopy) Set(index *cluster.Index) {
	next := make(changes)
	next.apply(index.Entries())
	c.mu.Lock()
	defer c.mu.Unlock()
	c.entries = next
}

// Entries returns the sandboxes, and false if the copy has never been filled.
func (c *IndexCopy) Entries() ([]cluster.Entry, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	out := make([]cluster.Entry, 0, len(c.entries))
	for _, e := range c.entries {
		out = append(out, *e)
	}
	return out, c.entries != nil
}
