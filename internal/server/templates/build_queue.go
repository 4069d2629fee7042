package templates

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// A build that finds no slot waits in the server's memory. A free slot goes to the project with the fewest running builds.
const (
	// queuedPerSlot is the queue's capacity for each slot. A build counts once for each queueUnit bytes of its recipe.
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

func slotsOf(t *tracked) int {
	if t.queued > 0 {
		return 0
	}
	return 1
}

// admit returns 0 if the project gets a slot, and the weight if the build must wait. It requires mu. Errors: ErrExhausted.
func (b *Builds) admit(of types.Project, weight int) (queued int, err error) {
	running, all := b.usage(slotsOf)
	if cluster.WithinShare(running[of], all, b.limit) {
		return 0, nil
	}
	if weight == 0 {
		return 0, errdefs.Exhaustedf("project %s is running %d builds, which is its share of the cluster; retry when a build has finished", of, running[of])
	}
	if own, total := b.usage(func(t *tracked) int { return t.queued }); !cluster.WithinShare(own[of], total, b.limit*queuedPerSlot) {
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
	for len(b.waiting) > 0 {
		running, all := b.usage(slotsOf)
		load := func(t task) int { return running[b.known[t.build].project] }
		next := slices.MinFunc(b.waiting, func(x, y task) int { return load(x) - load(y) }) // the first of equals
		if !cluster.WithinShare(load(next), all, b.limit) {
			return
		}
		select {
		case b.queue <- next:
		default:
			return // canceled tasks fill the channel; each calls end
		}
		b.known[next.build].queued = 0
		b.waiting = slices.DeleteFunc(b.waiting, func(t task) bool { return t.build == next.build })
	}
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
