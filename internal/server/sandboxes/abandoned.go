package sandboxes

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// After a failover, a server repeats an SDK's create or fork, and no client learns the IDs of the first attempt's sandboxes. The new leader
// kills those. It also stores the attempt, because their node may have failed with the old leader, and report them only when it returns.

// abandonedTTL is how long an abandoned attempt is stored.
const abandonedTTL = 7 * 24 * time.Hour

// Load reads the abandoned attempts. st is nil on a node.
func (c *Manager) Load(ctx context.Context, st *store.Store) error {
	c.cluster.Index.Watch(func(e *cluster.Entry) {
		if c.isDuplicate(&e.Sandbox) {
			select {
			case c.duplicates <- struct{}{}:
			default:
			}
		}
	})
	return c.abandoned.Load(ctx, st, "abandoned-attempts")
}

func (c *Manager) isDuplicate(box *types.Sandbox) bool {
	if box.Attempt == "" || box.Gone() {
		return false
	}
	_, abandoned := c.abandoned.Get(box.Attempt)
	return abandoned
}

// abandonAttempts stores the earlier attempts of a request. It kills their known sandboxes first, because the request may need the room.
func (c *Manager) abandonAttempts(ctx context.Context) error {
	attempts := types.DeliveryOf(ctx).Abandoned
	if len(attempts) == 0 {
		return nil
	}
	c.cluster.AwaitIndex(ctx)
	for _, attempt := range attempts {
		if err := c.abandoned.Put(ctx, attempt, time.Now()); err != nil {
			return fmt.Errorf("record an interrupted attempt of the request: %w", err)
		}
	}
	c.killDuplicates(ctx, func(box *types.Sandbox) bool { return slices.Contains(attempts, box.Attempt) })
	return nil
}

// killDuplicates kills the duplicates that want selects. runAbandoned retries after an error.
func (c *Manager) killDuplicates(ctx context.Context, want func(*types.Sandbox) bool) {
	for _, e := range c.cluster.Index.Entries() {
		if !c.isDuplicate(&e.Sandbox) || !want(&e.Sandbox) {
			continue
		}
		if err := c.Kill(ctx, e.Sandbox.ID); !errors.Is(err, errdefs.ErrNotFound) {
			c.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "sandbox abandoned in a failover", slog.String("sandbox_id", string(e.Sandbox.ID)), slog.Bool("killed", err == nil))
		}
	}
}

// runAbandoned kills the duplicates that nodes report late, and deletes the expired attempts, until ctx is done.
func (c *Manager) runAbandoned(ctx context.Context) {
	tick := time.NewTicker(sweepEvery)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.duplicates:
		case <-tick.C:
		}
		attempts := c.abandoned.All()
		if len(attempts) == 0 || c.cluster.MayDelete(ctx) != nil {
			continue
		}
		c.killDuplicates(ctx, func(*types.Sandbox) bool { return true })
		for attempt, since := range attempts {
			if time.Since(since) > abandonedTTL {
				_ = c.abandoned.DeleteRecord(ctx, attempt) // the next round retries
			}
		}
	}
}
