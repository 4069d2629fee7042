// Package fair divides a limited number of slots between keys, such as projects. A Semaphore is for goroutines that wait for a slot. Next is
// for schedulers that keep their own queue.
//
// Concurrency: a Semaphore is safe for concurrent use. Its mutex is never held during a wait or a callback.
package fair

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"
)

// ErrQueueFull means that a key has Limits.MaxQueued waiting requests.
var ErrQueueFull = errors.New("the queue is full")

// Limits configures a Semaphore. Only Slots is required.
type Limits struct {
	Slots int
	// SlotsPerKey limits the slots of one key.
	SlotsPerKey int
	// MaxQueued limits the waiting requests of one key, separately for the background.
	MaxQueued int
	// AdmitFirst lets a request run without a slot if none is free and its key has no other request.
	AdmitFirst bool
}

// Request asks for one slot.
type Request[K comparable] struct {
	Key K
	// Background requests get only the slots that no other request can take.
	Background bool
	// OnWait, if set, is called before the request starts to wait.
	OnWait func()
}

// Semaphore grants slots to keys in turn, and to the requests of one key in FIFO order.
type Semaphore[K comparable] struct {
	limits Limits

	mu                     sync.Mutex
	used                   int
	keys                   map[K]usage
	foreground, background queue[K]
}

// usage counts a key's slots, and its requests that wait or run.
type usage struct{ slots, requests int }

// queue is sorted by round. A round has at most one request of each key.
type queue[K comparable] struct {
	waiters []*waiter[K]
	// round is the latest that has got a slot.
	round int
}

type waiter[K comparable] struct {
	key     K
	round   int
	since   time.Time
	hasSlot bool
	// admitted is closed when the request may run.
	admitted chan struct{}
}

// NewSemaphore returns a Semaphore whose slots are all free.
func NewSemaphore[K comparable](limits Limits) *Semaphore[K] {
	return &Semaphore[K]{limits: limits, keys: map[K]usage{}}
}

// Acquire waits until a request may run. The caller must then call release once. Errors: ErrQueueFull, or the cause of ctx if it ends
// during the wait.
func (s *Semaphore[K]) Acquire(ctx context.Context, r Request[K]) (release func(), err error) {
	q := &s.foreground
	if r.Background {
		q = &s.background
	}
	w, err := s.enter(q, r.Key)
	if err != nil {
		return nil, err
	}
	release = func() { s.leave(q, w) }
	select {
	case <-w.admitted:
		return release, nil
	default:
	}
	if r.OnWait != nil {
		r.OnWait()
	}
	select {
	case <-w.admitted:
		return release, nil
	case <-ctx.Done():
		release() // also returns a slot that was granted concurrently
		return nil, context.Cause(ctx)
	}
}

// Waiting returns the number of waiting requests and the age of the oldest, without those in the background.
func (s *Semaphore[K]) Waiting() (n int, age time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, w := range s.foreground.waiters {
		age = max(age, time.Since(w.since))
	}
	return len(s.foreground.waiters), age
}

func (s *Semaphore[K]) enter(q *queue[K], key K) (*waiter[K], error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	w, queued := &waiter[K]{key: key, round: q.round + 1, since: time.Now(), admitted: make(chan struct{})}, 0
	for _, other := range q.waiters {
		if other.key == key {
			queued, w.round = queued+1, max(w.round, other.round+1)
		}
	}
	if s.limits.MaxQueued > 0 && queued >= s.limits.MaxQueued {
		return nil, ErrQueueFull
	}
	s.count(key, 0, 1)
	if s.limits.AdmitFirst && s.used == s.limits.Slots && s.keys[key].requests == 1 {
		close(w.admitted)
		return w, nil
	}
	at, _ := slices.BinarySearchFunc(q.waiters, w.round+1, func(other *waiter[K], round int) int { return other.round - round })
	q.waiters = slices.Insert(q.waiters, at, w)
	s.grant()
	return w, nil
}

// leave ends a request that waits or runs.
func (s *Semaphore[K]) leave(q *queue[K], w *waiter[K]) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if w.hasSlot {
		s.count(w.key, -1, -1)
		s.grant()
		return
	}
	s.count(w.key, 0, -1)
	q.waiters = slices.DeleteFunc(q.waiters, func(other *waiter[K]) bool { return other == w })
}

// count adds to a key's usage. It requires mu.
func (s *Semaphore[K]) count(key K, slots, requests int) {
	u := s.keys[key]
	s.used, s.keys[key] = s.used+slots, usage{u.slots + slots, u.requests + requests}
	if s.keys[key].requests == 0 {
		delete(s.keys, key)
	}
}

// grant gives the free slots to waiting requests. It requires mu.
func (s *Semaphore[K]) grant() {
	belowCap := func(w *waiter[K]) bool {
		return s.limits.SlotsPerKey == 0 || s.keys[w.key].slots < s.limits.SlotsPerKey
	}
	for _, q := range []*queue[K]{&s.foreground, &s.background} {
		for s.used < s.limits.Slots {
			i := slices.IndexFunc(q.waiters, belowCap)
			if i < 0 {
				break
			}
			w := q.waiters[i]
			q.waiters, q.round, w.hasSlot = slices.Delete(q.waiters, i, i+1), max(q.round, w.round), true
			s.count(w.key, 1, 0)
			close(w.admitted)
		}
	}
}
