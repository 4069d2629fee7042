package agent

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// startLimiter limits concurrent cold starts. Starts for requests go first: projects take turns, each in FIFO order. Starts for the warm pool
// run only when no request waits. A project whose queue is full gets no new starts.
type startLimiter struct {
	maxQueued int

	mu         sync.Mutex
	free       int
	round      int       // of the last start for a request
	foreground []*waiter // starts for requests, by round
	background []*waiter // background starts
}

type waiter struct {
	project types.Project
	round   int // has one start of each project
	since   time.Time
	granted chan struct{} // closed when the waiter gets a slot
}

func newStartLimiter(slots, limit int) *startLimiter {
	return &startLimiter{maxQueued: limit, free: slots}
}

// acquire waits for a slot, which the caller must release. It returns ErrExhausted if the queue is full, or the error of ctx.
func (g *startLimiter) acquire(ctx context.Context, p types.Project, background bool) error {
	t := &waiter{project: p, since: time.Now(), granted: make(chan struct{})}
	g.mu.Lock()
	queue := &g.foreground
	if background {
		queue = &g.background
	}
	queued := 0
	t.round = g.round + 1
	for _, o := range *queue {
		if o.project == p {
			queued, t.round = queued+1, o.round+1
		}
	}
	if queued >= g.maxQueued {
		g.mu.Unlock()
		return errdefs.Exhaustedf("the start queue is full (%d sandboxes): try again later, or raise starts-at-once", g.maxQueued)
	}
	at, _ := slices.BinarySearchFunc(*queue, t.round+1, func(o *waiter, round int) int { return o.round - round })
	*queue = slices.Insert(*queue, at, t)
	g.admit()
	g.mu.Unlock()
	select {
	case <-t.granted:
		return nil
	case <-ctx.Done():
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	for i, o := range *queue {
		if o == t {
			*queue = append((*queue)[:i:i], (*queue)[i+1:]...)
			return fmt.Errorf("wait for a start slot: %w", context.Cause(ctx))
		}
	}
	g.free++ // the slot was granted concurrently
	g.admit()
	return fmt.Errorf("wait for a start slot: %w", context.Cause(ctx))
}

func (g *startLimiter) release() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.free++
	g.admit()
}

// admit grants free slots to waiters.
//
// Preconditions: g.mu is held.
func (g *startLimiter) admit() {
	for g.free > 0 {
		queue := &g.foreground
		if len(*queue) == 0 {
			queue = &g.background
		} else {
			g.round = g.foreground[0].round
		}
		if len(*queue) == 0 {
			return
		}
		close((*queue)[0].granted)
		*queue = (*queue)[1:]
		g.free--
	}
}

// waiting returns the number of queued requests and the age of the oldest.
func (g *startLimiter) waiting() (n int, age time.Duration) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.foreground) == 0 {
		return 0, 0
	}
	return len(g.foreground), time.Since(slices.MinFunc(g.foreground, func(x, y *waiter) int { return x.since.Compare(y.since) }).since)
}
