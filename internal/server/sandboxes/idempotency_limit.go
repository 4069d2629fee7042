package sandboxes

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// maxPins limits the idempotency keys that one project can store within idempotencyTTL. All projects share twice as many.
const maxPins = 100_000

// store stores the record of an idempotency key unless it exists, and returns the stored record. At the limit, only keys that exist are
// accepted. Errors: ErrExhausted.
func (k *idempotency) store(ctx context.Context, pin types.Pin) (kept types.Pin, was bool, err error) {
	project := types.ScopeOf(ctx).Project()
	undo, n := k.counts.reserve(project, time.Now(), 2*cmp.Or(k.cluster.Limits.MaxIdempotencyKeys, maxPins))
	if undo == nil {
		kept, err = k.pins.GetPin(ctx, pin.Key)
		if errors.Is(err, errdefs.ErrNotFound) {
			err = errdefs.Exhaustedf("project %s has used %d idempotency keys in the last hour, which is its share of the cluster; retry later, or omit the key", project, n)
		}
		return kept, true, err
	}
	kept, was, err = k.pins.Pin(ctx, pin, idempotencyTTL)
	if was {
		undo()
	}
	return kept, was, err
}

// pinCounts counts the idempotency keys that this server has stored and that may not have expired. A released key still counts, because its
// lease stays in the store.
type pinCounts struct {
	mu        sync.Mutex
	total     int
	byProject map[types.Project]int
	minutes   []pinMinute // oldest first
}

// pinMinute has the keys that were stored in the minute after start.
type pinMinute struct {
	start     time.Time
	byProject map[types.Project]int
}

// reserve counts a new key, and returns a function that takes it back. That is nil if the project, which has n keys, is at its share.
func (pc *pinCounts) reserve(p types.Project, now time.Time, limit int) (undo func(), n int) {
	pc.mu.Lock()
	defer pc.mu.Unlock()
	for len(pc.minutes) > 0 && now.Sub(pc.minutes[0].start) > idempotencyTTL+time.Minute {
		for project, count := range pc.minutes[0].byProject {
			pc.addLocked(pc.minutes[0], project, -count)
		}
		pc.minutes = pc.minutes[1:]
	}
	if n = pc.byProject[p]; !cluster.WithinShare(n, pc.total, limit) {
		return nil, n
	}
	if len(pc.minutes) == 0 || now.Sub(pc.minutes[len(pc.minutes)-1].start) >= time.Minute {
		pc.minutes = append(pc.minutes, pinMinute{start: now, byProject: make(map[types.Project]int)})
	}
	minute := pc.minutes[len(pc.minutes)-1]
	pc.addLocked(minute, p, 1)
	return func() {
		pc.mu.Lock()
		defer pc.mu.Unlock()
		pc.addLocked(minute, p, -min(1, minute.byProject[p]))
	}, n
}

func (pc *pinCounts) addLocked(m pinMinute, p types.Project, by int) {
	if pc.byProject == nil {
		pc.byProject = make(map[types.Project]int)
	}
	pc.total += by
	m.byProject[p] += by
	if pc.byProject[p] += by; pc.byProject[p] == 0 {
		delete(pc.byProject, p)
	}
}
