package cluster

import (
	"context"
	"sync"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// Locks has one lock per sandbox, which serializes the server's operations on it.
type Locks struct {
	mu  sync.Mutex
	ids map[types.SandboxID]chan struct{}
}

// NewLocks returns a set of unlocked locks.
func NewLocks() *Locks { return &Locks{ids: make(map[types.SandboxID]chan struct{})} }

// Try locks a sandbox unless it is already locked.
func (b *Locks) Try(id types.SandboxID) (release func(), ok bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.ids[id] != nil {
		return nil, false
	}
	done := make(chan struct{})
	b.ids[id] = done
	return func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		delete(b.ids, id)
		close(done)
	}, true
}

// Acquire locks a sandbox, waiting if necessary. Errors: ErrUnavailable if ctx is done first.
func (b *Locks) Acquire(ctx context.Context, id types.SandboxID) (release func(), err error) {
	for {
		if release, ok := b.Try(id); ok {
			return release, nil
		}
		if err := b.wait(ctx, id); err != nil {
			return nil, err
		}
	}
}

// wait returns once the current holder, if any, has released the lock.
func (b *Locks) wait(ctx context.Context, id types.SandboxID) error {
	b.mu.Lock()
	done := b.ids[id]
	b.mu.Unlock()
	if done == nil {
		return nil
	}
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return errdefs.Unavailablef("timed out waiting for sandbox %s, which is being moved", id)
	}
}
