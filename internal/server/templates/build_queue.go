package templates

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/fair"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// A build that finds no slot waits in the server's memory. A free slot goes to the project with the fewest running builds.
const (
	// queuedPerSlot is the queue's capacity for each slot of one node. A build counts once for each queueUnit bytes of its recipe.
	queuedPerSlot = 100
	queueUnit     = 64 << 10
)

func (t *task) weight() int { return 1 + proto.Size(t.message)/queueUnit }

// usage sums a measure over the active builds, by project and in total. It requires mu.
func (b *Builds) usage(measure func(*tracked) int) (own map[types.Project]int, all int) {
	own = map[types.Project]int{}
	for _, t := range b.known {
		if t.active {
			own[t.project] += measure(t)
			all += measure(t)
		}
	}
	return own, all
}

// limit returns the number of slots in each lane.
func (b *Builds) limit() int { return b.perNode * max(1, b.nodes()) }

// running counts the slots that are taken in a lane. It requires mu.
func (b *Builds) running(pull bool) (own map[types.Project]int, all int) {
	return b.usage(func(t *tracked) int {
		if t.queued > 0 || t.pull != pull {
			return 0
		}
		return 1
	})
}

// admit returns 0 if the project gets a slot, and the weight if the build must wait. It requires mu. Errors: ErrExhausted.
func (b *Builds) admit(of types.Project, weight int, pull bool) (queued int, err error) {
	running, all := b.running(pull)
	if cluster.WithinShare(running[of], all, b.limit()) {
		return 0, nil
	}
	if weight == 0 {
		return 0, errdefs.Exhaustedf("project %s is running %d builds, which is its share of the cluster; retry when a build has finished", of, running[of])
	}
	if own, total := b.usage(func(t *tracked) int { return t.queued }); !cluster.WithinShare(own[of], total, b.perNode*queuedPerSlot) {
		return 0, errdefs.Exhaustedf("project %s has filled its share of the build queue; retry when a build has finished", of)
	}
	return weight, nil
}

// enqueue adds a build for which begin found no slot.
func (b *Builds) enqueue(t task) {
	b.log(t.build, "queued", logEntry("info", "waiting: the project is running its share of the cluster's builds"))
	b.mu.Lock()
	defer b.mu.Unlock()
	b.waiting = append(b.waiting, t)
	b.promote()
}

// promote drops the waiting builds that were canceled, and starts others while slots are free. It requires mu.
func (b *Builds) promote() {
	b.waiting = slices.DeleteFunc(b.waiting, func(t task) bool {
		canceled := b.known[t.build] == nil || !b.known[t.build].active
		if canceled {
			t.release()
		}
		return canceled
	})
	b.fill(true)
	b.fill(false)
}

// fill gives the free slots of a lane to waiting builds. It requires mu.
func (b *Builds) fill(pull bool) {
	for len(b.waiting) > 0 {
		running, all := b.running(pull)
		limit := b.limit()
		next := fair.Next(b.waiting, func(t *task) (fair.Load, bool) {
			known := b.known[t.build]
			own := running[known.project]
			return fair.Load{Running: own}, known.pull == pull && cluster.WithinShare(own, all, limit)
		})
		if next < 0 {
			return
		}
		b.known[b.waiting[next].build].queued = 0
		b.handOver(b.waiting[next])
		b.waiting = slices.Delete(b.waiting, next, next+1)
	}
}

// start passes a build that has a slot to Run.
func (b *Builds) start(t task) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.handOver(t)
}

// handOver requires mu.
func (b *Builds) handOver(t task) {
	b.ready = append(b.ready, t)
	select {
	case b.started <- struct{}{}:
	default:
	}
}

// take returns the builds to run, including those for which a new node has brought slots.
func (b *Builds) take() (ready []task) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.promote()
	ready, b.ready = b.ready, nil
	return ready
}

// holdDisk reserves the disk of a build's sandbox until the build ends.
func (b *Builds) holdDisk(t task) error {
	release, err := t.holdDisk()
	if err != nil {
		return err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if known := b.trackedOf(t.build); known.active {
		known.releaseDisk = release
	} else {
		release()
	}
	return nil
}
