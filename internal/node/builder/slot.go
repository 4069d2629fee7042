package builder

import (
	"context"
	"fmt"
	"sync"
)

// minPulls is the lowest limit of concurrent pulls. They mostly wait for the network.
const minPulls = 4

// lane limits the concurrent work of one kind. Pulls have their own, so that they never wait behind builds.
type lane struct {
	kind  string
	slots chan struct{} // has one element for each that runs

	mu      sync.Mutex
	byOwner map[string]int // counts those that run or wait
}

func newLane(kind string, limit int) *lane {
	return &lane{kind: kind, slots: make(chan struct{}, limit), byOwner: map[string]int{}}
}

// count adds to an owner's number, and returns the result.
func (l *lane) count(owner string, by int) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	n := l.byOwner[owner] + by
	if l.byOwner[owner] = n; n == 0 {
		delete(l.byOwner, owner)
	}
	return n
}

// slot is a build's place in at most one lane.
type slot struct {
	owner string
	lane  *lane
	// held is false if the build has skipped the queue.
	held bool
}

func (s *slot) release() {
	if s.held {
		<-s.lane.slots
	}
	if s.lane != nil {
		s.lane.count(s.owner, -1)
	}
	s.lane, s.held = nil, false
}

// enter moves a build to a lane, and waits for its turn. An owner's only build skips the queue, because other owners' builds may take hours.
func (b *build) enter(ctx context.Context, l *lane) error {
	if b.slot.lane == l {
		return nil
	}
	b.slot.release()
	b.slot.lane = l
	only := l.count(b.slot.owner, 1) == 1
	select {
	case l.slots <- struct{}{}:
	default:
		if only {
			return nil
		}
		b.info("", fmt.Sprintf("waiting: this node is at its limit of %d concurrent %s", cap(l.slots), l.kind))
		select {
		case l.slots <- struct{}{}:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	b.slot.held = true
	return nil
}
