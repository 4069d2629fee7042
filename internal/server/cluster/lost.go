package cluster

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/keylock"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/server/documents"
	"github.com/cloister-dev/cloister/internal/server/store"
)

const (
	// lostSyncInterval is how often the records of lost sandboxes are compared with the index.
	lostSyncInterval = time.Second
	// lostWriters limits the concurrent writes of one call. The store commits them together.
	lostWriters = 32
	// maxLostAge is the age after which a new leader drops a sandbox that cannot return. It exceeds the clock skew that certificates allow.
	maxLostAge = 25 * time.Hour
)

// LostRecords stores the lost sandboxes of the index, so that the next leader lists them too. No report would restore them: their node
// is down, has lost its journal, or deletes their records soon after the server has acknowledged the loss.
//
// The methods accept a nil receiver, which stores nothing.
type LostRecords struct {
	cluster *Cluster
	stored  documents.Collection[types.SandboxID, lostRecord]
	// writing is held for a sandbox while its record is compared and written.
	writing *keylock.Set[types.SandboxID]

	// mu is acquired under Index.mu.
	mu sync.Mutex
	// tracked has the sandboxes that are lost or have a record.
	tracked map[types.SandboxID]bool
}

// lostRecord is the stored form of a lost sandbox.
type lostRecord struct {
	Sandbox         types.Sandbox      `json:"sandbox"`
	StateBeforeLoss types.SandboxState `json:"state_before_loss,omitempty"`
}

// lostVersion has the fields of a lostRecord that can change.
type lostVersion struct {
	exists          bool
	generation      int64
	stateBeforeLoss types.SandboxState
}

func (r *lostRecord) version() lostVersion {
	if r.Sandbox.State != types.StateLost {
		return lostVersion{}
	}
	return lostVersion{true, r.Sandbox.Generation, r.StateBeforeLoss}
}

// loadLost adds the stored sandboxes to the index, where any report replaces them. Preconditions: the nodes and records are loaded.
func (c *Cluster) loadLost(ctx context.Context, st *store.Store) error {
	l := &LostRecords{cluster: c, writing: NewSandboxLocks(), tracked: make(map[types.SandboxID]bool)}
	if err := l.stored.Load(ctx, st, "lost-sandboxes"); err != nil {
		return err
	}
	for _, r := range l.stored.All() {
		box := &r.Sandbox
		box.ConvertLegacy()
		l.tracked[box.ID] = true
		expired := r.StateBeforeLoss == "" && c.Started.Sub(box.EndedAt) > maxLostAge
		// A moved sandbox that cannot return has no placement anymore.
		home := c.IsHome(box.NodeID, box.ID) || r.StateBeforeLoss == "" && !c.Records.Elsewhere(box.ID, box.NodeID)
		if !expired && c.Nodes.Has(box.NodeID) && home && !c.Records.KillPending(box.ID) {
			c.Index.Apply(&Entry{Sandbox: *box, StateBeforeLoss: r.StateBeforeLoss}, c.Started)
		}
	}
	c.Index.Watch(l.observe)
	c.Lost = l
	return nil
}

func (l *LostRecords) observe(e *Entry) {
	if e.Sandbox.State != types.StateLost {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.tracked[e.Sandbox.ID] = true
}

// Sync writes the records of the given sandboxes that are lost, and deletes those of the others. After an error, Run retries.
func (l *LostRecords) Sync(ctx context.Context, ids ...types.SandboxID) error {
	if l == nil {
		return nil
	}
	writes, ctx := errgroup.WithContext(ctx)
	writes.SetLimit(lostWriters)
	for _, id := range ids {
		if _, outdated := l.compare(id); outdated {
			writes.Go(func() error { return l.write(ctx, id) })
		}
	}
	return writes.Wait()
}

// compare returns the record that a sandbox should have, and whether the store differs from it.
func (l *LostRecords) compare(id types.SandboxID) (want lostRecord, outdated bool) {
	x := l.cluster.Index
	x.mu.RLock()
	defer x.mu.RUnlock()
	if e := x.byID[id]; e != nil {
		want = lostRecord{e.Sandbox, e.StateBeforeLoss}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	have, _ := l.stored.Get(id)
	if outdated = have.version() != want.version(); !outdated && !want.version().exists {
		delete(l.tracked, id)
	}
	return want, outdated
}

func (l *LostRecords) write(ctx context.Context, id types.SandboxID) error {
	release, err := l.writing.Acquire(ctx, id)
	if err != nil {
		return err
	}
	defer release()
	want, outdated := l.compare(id)
	if !outdated {
		return nil
	}
	if want.version().exists {
		err = l.stored.Put(ctx, id, want)
	} else {
		err = l.stored.DeleteRecord(ctx, id)
	}
	if err != nil {
		return fmt.Errorf("update the record of lost sandbox %s: %w", id, err)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.tracked[id] = true // a concurrent compare may have dropped it
	return nil
}

// Run keeps the records equal to the index until ctx is done.
func (l *LostRecords) Run(ctx context.Context) {
	for l != nil && retry.Wait(ctx, lostSyncInterval) {
		l.mu.Lock()
		ids := slices.Collect(maps.Keys(l.tracked))
		l.mu.Unlock()
		if err := l.Sync(ctx, ids...); err != nil && ctx.Err() == nil {
			l.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "lost sandboxes not stored, retrying", ErrAttr(err))
		}
	}
}
