package replication

import (
	"context"
	"encoding/gob"
	"io"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

const (
	// feedInterval is how long changes are collected before they are sent.
	feedInterval = 100 * time.Millisecond
	// feedChunk is the number of entries in one message.
	feedChunk = 1024
)

// feedMessage is one message of a feed. Complete is set on the last message of the initial index, and on all later ones.
type feedMessage struct {
	Entries  []*cluster.Entry
	Complete bool
}

// Feed streams the leader's sandbox index to the standbys.
type Feed struct {
	index *cluster.Index

	mu sync.Mutex
	// unsent has the changes that each standby lacks.
	unsent map[*changes]struct{}
}

type changes map[types.SandboxID]*cluster.Entry

// NewFeed returns the feed of an index.
func NewFeed(index *cluster.Index) *Feed {
	f := &Feed{index: index, unsent: make(map[*changes]struct{})}
	index.Watch(func(e *cluster.Entry) {
		f.mu.Lock()
		defer f.mu.Unlock()
		for own := range f.unsent {
			(*own)[e.Sandbox.ID] = e
		}
	})
	return f
}

// Serve writes the index and then its changes to w, until a write fails or ctx is done. It calls flush after each round.
func (f *Feed) Serve(ctx context.Context, w io.Writer, flush func() error) error {
	own := make(changes)
	f.mu.Lock()
	f.unsent[&own] = struct{}{}
	f.mu.Unlock()
	defer func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		delete(f.unsent, &own)
	}()
	out, entries := gob.NewEncoder(w), f.index.Entries()
	for first := true; ; first = false {
		for len(entries) > 0 || first {
			n := min(len(entries), feedChunk)
			if err := out.Encode(feedMessage{Entries: entries[:n], Complete: !first || n == len(entries)}); err != nil {
				return err
			}
			entries = entries[n:]
			first = first && len(entries) > 0
		}
		if err := flush(); err != nil || !retry.Wait(ctx, feedInterval) {
			return err
		}
		f.mu.Lock()
		entries = slices.Collect(maps.Values(own))
		own = make(changes)
		f.mu.Unlock()
	}
}

// IndexCopy is a standby's copy of the leader's sandbox index. The zero value is an empty copy.
type IndexCopy struct {
	mu      sync.Mutex
	entries changes
}

// Follow applies a feed until it fails. It replaces the previous content only once it has received a whole index.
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
