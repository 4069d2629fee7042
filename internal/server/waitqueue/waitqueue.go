// Package waitqueue orders the requests that wait for capacity or quota: by rank, then in turn between projects, and then first come, first
// served.
//
// It decides only whose turn it is. Each request reserves its own room, in a callback that runs under the queue's mutex. The queue has no
// goroutine and is not stored: the waiting callers take turns to drive it.
package waitqueue

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

const (
	// MaxWaiting limits the queue. A project may use as many places as it leaves free, which is less than one client's share of the
	// API's connections.
	MaxWaiting = 4000
	// retryInterval is how soon the queue notices room without a call of Notify. It also delays a request that a node has refused.
	retryInterval = 500 * time.Millisecond
)

// ErrWaited marks a refusal after the default wait. The SDKs must not retry it: a second wait would end in their request timeout, which
// hides the reason.
var ErrWaited = errors.New("the request has waited for room")

// Result is the outcome of an attempt to reserve room.
type Result int

// The results.
const (
	// Done ends the wait: the request has its room, or waiting cannot help.
	Done Result = iota
	// NoCapacity and NoQuota hold up the requests behind it.
	NoCapacity
	NoQuota
	// NoNode means that freed capacity would not help, so later requests may pass.
	NoNode
)

// Rank is the kind of a request. Higher ranks get room first.
type Rank int

// The ranks.
const (
	// Create is for new sandboxes, including forks.
	Create Rank = iota
	// Resume is for a client's request to run a sandbox again.
	Resume
	// Move and Interrupted are the server's own requests. They have no lane, and are neither limited nor counted in a Summary.
	Move
	Interrupted
)

// Request is a request that may wait.
type Request struct {
	Rank    Rank
	Project types.Project
	Lane    Lane
	Size    types.Resources
	// Uses is the ID of the template or the paused sandbox that it needs.
	Uses string
	// Holds, if set, is a node that the later requests of the project cannot use while this one lacks capacity.
	Holds types.NodeID
	// Try reserves room on a node that is not held. It must not block or call the queue.
	Try func(Held) Result
	// Obsolete, if set, ends the wait out of turn by returning true. It has the restrictions of Try.
	Obsolete func() bool
}

func (r *Request) isServers() bool { return r.Rank >= Move }

// Lane identifies the requests of a project that compete for the same room. Only they wait for each other.
type Lane struct {
	// Nodes is equal for requests that can use the same nodes.
	Nodes string
	// User is set if the user has a quota.
	User string
}

// Queue is the queue of all projects. It is safe for concurrent use.
type Queue struct {
	changed chan struct{} // capacity 1
	closed  chan struct{}
	closing sync.Once

	mu       sync.Mutex
	projects map[types.Project]*project
	places   int
	turns    int64
	retry    *time.Timer
}

// New returns an empty queue.
func New() *Queue {
	return &Queue{changed: make(chan struct{}, 1), closed: make(chan struct{}), projects: map[types.Project]*project{}}
}

// Notify tells the queue that room may have become free. It takes no lock.
func (q *Queue) Notify() {
	select {
	case q.changed <- struct{}{}:
	default:
	}
}

// Close ends all waits, including later ones.
func (q *Queue) Close() { q.closing.Do(func() { close(q.closed) }) }

// IsClosed lets other waits end with those in the queue.
func (q *Queue) IsClosed() bool {
	select {
	case <-q.closed:
		return true
	default:
		return false
	}
}

// Place is a request's position in the queue.
type Place struct {
	queue   *Queue
	request Request
	since   time.Time
	done    chan struct{} // capacity 1

	// The queue's mutex guards the rest. lacks is Done until the request has had to wait.
	waiting   bool
	lacks     Result
	notBefore time.Time
}

// Enter takes the last place in the project's queue. The caller must call Leave. Errors: ErrExhausted.
func (q *Queue) Enter(r Request) (*Place, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	p := cmp.Or(q.projects[r.Project], &project{})
	if len(p.places) >= MaxWaiting-q.places && !r.isServers() {
		return nil, errdefs.Exhaustedf("%d requests of project %s are already waiting, which is its share of the queue", len(p.places), r.Project)
	}
	if len(p.places) == 0 {
		q.turns++
		q.projects[r.Project], p.turn = p, q.turns
	}
	w := &Place{queue: q, request: r, since: time.Now(), done: make(chan struct{}, 1)}
	p.places = append(p.places, w)
	q.places++
	return w, nil
}

// Wait blocks until Try has returned Done. If a node refuses the request after that, another call waits in the same place.
// Try may have succeeded despite an error. Errors: that of ctx, and ErrUnavailable after Close.
func (w *Place) Wait(ctx context.Context) (err error) {
	q := w.queue
	q.update(func() { w.waiting = true })
	for err == nil {
		select {
		case <-w.done:
			return nil // even if the queue is closed
		default:
		}
		select {
		case <-w.done:
			return nil
		case <-q.changed:
			q.update(func() {})
		case <-q.closed:
			err = errdefs.Unavailablef("the server stopped or stepped down while the request was waiting; retry")
		case <-ctx.Done():
			err = ctx.Err()
		}
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	w.waiting = false
	return err
}

// Leave gives up the place.
func (w *Place) Leave() {
	q := w.queue
	defer q.Notify()
	q.mu.Lock()
	defer q.mu.Unlock()
	p := q.projects[w.request.Project]
	q.places--
	if p.places = slices.DeleteFunc(p.places, func(o *Place) bool { return o == w }); len(p.places) == 0 {
		delete(q.projects, w.request.Project)
	}
}

// update applies a change and admits the requests that fit.
func (q *Queue) update(change func()) {
	q.mu.Lock()
	defer q.mu.Unlock()
	change()
	q.admit(time.Now())
	if q.retry == nil {
		q.retry = time.AfterFunc(retryInterval, q.Notify)
	}
	q.retry.Reset(retryInterval)
}

// InUse returns the Uses of all requests.
func (q *Queue) InUse() map[string]bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	ids := map[string]bool{}
	for _, p := range q.projects {
		for _, w := range p.places {
			ids[w.request.Uses] = true
		}
	}
	delete(ids, "")
	return ids
}

// Summary describes waiting requests.
type Summary struct {
	// ForCapacity and ForQuota count them by what they lack.
	ForCapacity, ForQuota int
	// Size is the total of those that lack capacity.
	Size    types.Resources
	Longest time.Duration
}

// Summary describes the waiting requests of the projects in a scope.
func (q *Queue) Summary(scope types.Scope) (s Summary) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for name, p := range q.projects {
		for _, w := range p.places {
			if !w.waiting || w.request.isServers() || !scope.Sees(name) {
				continue
			}
			if s.Longest = max(s.Longest, time.Since(w.since)); w.lacks == NoQuota {
				s.ForQuota++
			} else {
				s.ForCapacity, s.Size = s.ForCapacity+1, s.Size.Add(w.request.Size)
			}
		}
	}
	return s
}
