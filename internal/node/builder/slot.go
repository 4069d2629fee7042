package builder

import (
	"context"
	"fmt"

	"github.com/cloister-dev/cloister/internal/lib/fair"
)

// minPulls is the lowest limit of concurrent pulls. They mostly wait for the network.
const minPulls = 4

// lane limits the concurrent work of one kind. Pulls have their own, so that they never wait behind builds.
type lane struct {
	slots *fair.Semaphore[string]
	// full is logged by a build that waits.
	full string
}

// newLane returns a lane in which an owner's only build skips the queue, because other owners' builds may take hours.
func newLane(kind string, limit int) *lane {
	return &lane{
		slots: fair.NewSemaphore[string](fair.Limits{Slots: limit, AdmitFirst: true}),
		full:  fmt.Sprintf("waiting: this node is at its limit of %d concurrent %s", limit, kind),
	}
}

// slot is a build's place in at most one lane.
type slot struct {
	owner string
	lane  *lane
	leave func()
}

func (s *slot) release() {
	if s.lane != nil {
		s.leave()
		s.lane = nil
	}
}

// enter moves a build to a lane, and waits for its turn.
func (b *build) enter(ctx context.Context, l *lane) error {
	if b.slot.lane == l {
		return nil
	}
	b.slot.release()
	leave, err := l.slots.Acquire(ctx, fair.Request[string]{Key: b.slot.owner, OnWait: func() { b.info("", l.full) }})
	if err == nil {
		b.slot.lane, b.slot.leave = l, leave
	}
	return err
}
