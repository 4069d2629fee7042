package guest

import (
	"context"
	"sync"
	"time"
)

// calls remembers the recent calls that a caller may repeat, so that each runs once. See package resume.
type calls struct {
	mu    sync.Mutex
	byID  map[string]*call
	queue []*call // in the order in which they are considered for eviction
	// horizon is the time since which no call has been forgotten.
	horizon time.Time
	// hostTime is the node's clock at syncedAt.
	hostTime, syncedAt time.Time
}

// call is one call, which outlives the connections of its attempts.
type call struct {
	id      string
	arrived time.Time
	queued  time.Time // guarded by calls.mu
	// deadline is that of the first attempt, or zero.
	deadline time.Time
	cancel   context.CancelFunc

	done   chan struct{} // closed when the following are set
	result any           // a *subscriber, or a unary response
	err    error
}

// subscriber returns nil unless the call has opened a stream.
func (c *call) subscriber() *subscriber {
	if !c.finished() {
		return nil
	}
	s, _ := c.result.(*subscriber)
	return s
}

func (c *call) finished() bool {
	select {
	case <-c.done:
		return true
	default:
		return false
	}
}

// release ends a call whose caller does not return.
func (c *call) release() {
	c.cancel()
	if s := c.subscriber(); s != nil {
		s.release()
	}
}

// giveUp is release for a call that was ended on purpose.
func (c *call) giveUp() {
	c.release()
	if s := c.subscriber(); s != nil {
		s.giveUp()
	}
}

func (t *calls) find(id string) *call {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.byID[id]
}

// remembers reports whether a call that was first sent at the given time would be known if it had arrived.
func (t *calls) remembers(sent time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return sent.After(t.horizon)
}

// syncClock moves the horizon back by the time for which the sandbox has not run. A call's age includes that time, but the guest's
// monotonic clock does not.
func (t *calls) syncClock(host time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if paused := host.Sub(t.hostTime) - time.Since(t.syncedAt); !t.hostTime.IsZero() && paused > 0 {
		t.horizon = t.horizon.Add(-paused)
	}
	t.hostTime, t.syncedAt = host, time.Now()
}

// once runs do for the first attempt of a call, and waits for its result for the others. A broken connection does not cancel do.
func (t *calls) once(ctx context.Context, id string, do func(context.Context) (any, error)) (*call, error) {
	deadline, _ := ctx.Deadline()
	own, cancel := withDeadline(context.Background(), deadline) // without the request, which the call would retain
	defer cancel()
	c := &call{id: id, arrived: time.Now(), deadline: deadline, cancel: cancel, done: make(chan struct{})}
	if first := t.add(c); first != c {
		select {
		case <-first.done:
			return first, first.err
		case <-ctx.Done():
			return nil, endOfStream(ctx)
		}
	}
	c.result, c.err = do(withValues{own, context.WithoutCancel(ctx)}) //nolint:contextcheck // as above
	close(c.done)
	if own.Err() == context.Canceled {
		c.release()
	}
	return c, c.err
}

// withValues is a context with the values of another.
type withValues struct {
	context.Context                 //nolint:containedctx // it is a context
	values          context.Context //nolint:containedctx // likewise
}

func (c withValues) Value(key any) any { return c.values.Value(key) }

// withDeadline is like context.WithDeadline, but zero means none.
func withDeadline(ctx context.Context, deadline time.Time) (context.Context, context.CancelFunc) {
	if deadline.IsZero() {
		return context.WithCancel(ctx)
	}
	return context.WithDeadline(ctx, deadline)
}

// add returns the call with c's ID, which is c if there was none.
func (t *calls) add(c *call) *call {
	t.mu.Lock()
	defer t.mu.Unlock()
	if first := t.byID[c.id]; first != nil {
		return first
	}
	t.evict(c.arrived)
	c.queued = c.arrived
	t.byID[c.id], t.queue = c, append(t.queue, c)
	return c
}

// evict forgets a few finished calls that are too old or too many. The caller holds mu.
func (t *calls) evict(now time.Time) {
	const batch = 8
	for range min(batch, len(t.queue)) {
		c := t.queue[0]
		if len(t.queue) < maxRetained && now.Sub(c.queued) < retention {
			return
		}
		t.queue[0], t.queue = nil, t.queue[1:]
		if s := c.subscriber(); !c.finished() || s != nil && s.wanted(len(t.queue)+1 >= maxRetained) {
			c.queued, t.queue = now, append(t.queue, c)
			continue
		}
		delete(t.byID, c.id)
		c.release()
		// An attempt's age omits its time in transit, so the horizon needs a margin.
		if past := c.arrived.Add(now.Sub(c.arrived) / 2); past.After(t.horizon) {
			t.horizon = past
		}
	}
}

// reset ends and forgets all calls.
func (t *calls) reset() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, c := range t.queue {
		c.giveUp()
	}
	t.byID, t.queue, t.horizon = map[string]*call{}, nil, time.Now()
}
